// Keeps the page up to date: fetches it again after each event and patches only the differences.
// Without this script the page shows the same, and reloads every ten seconds.
'use strict';

const STREAM_INTERVAL = 3000; // Milliseconds between two refreshes while the event stream is open.
const POLL_INTERVAL = 2000; // The interval without the event stream.
const EVENT_DELAY = 150; // The delay after an event, because events often come in bursts.
const MEASURE_DELAY = 1100; // Until the second reading of the counters, which gives the first rates.
const BUSY_INTERVAL = 1000; // The interval while events keep arriving.
const MAX_PAUSE = 5000; // A forgotten text selection must not hide an outage.
const RECONNECT_DELAY = 15000; // A browser does not reconnect a refused event stream by itself.

let events = null;
let connectedAt = 0;
let timer = 0;
let pending = null;
let touched = false;
let shown = 0;
let hasEvents = false;
let lastPrompt = Promise.resolve();

// A path alone would inherit `user:token@` from a bookmark, and `fetch` refuses that.
const here = (path) => location.origin + path;
const page = () => here(location.pathname + location.search);
const nodeName = () => document.getElementById('asof').firstChild.data.trim();
const token = () => sessionStorage.getItem('token');
const allowsChanges = (html) => html.querySelector('#token[value=true]') !== null;
const isMeasuring = () => document.querySelector('header:not(.lost) ~ main .measuring') !== null;
const headers = () => (token() ? { Authorization: `Bearer ${token()}` } : {});

function scheduleRefresh(after) {
  clearTimeout(timer);
  timer = setTimeout(refresh, after);
}

// An event neither delays a refresh that an earlier one has scheduled, nor aborts one in progress.
function onEvent() {
  if (!hasEvents && !pending) scheduleRefresh(EVENT_DELAY);
  hasEvents = true;
}

async function refresh() {
  hasEvents = false;
  pending?.abort();
  const now = (pending = new AbortController());
  const limit = setTimeout(() => now.abort(), 10000);
  const sent = token();
  let status;
  try {
    const response = await fetch(page(), { headers: headers(), signal: now.signal, cache: 'no-store' });
    status = response.status;
    if (sent && (status === 401 || status === 403)) return void dropToken(sent);
    if (!response.ok) throw new Error(`status ${status}`);
    const fresh = new DOMParser().parseFromString(await response.text(), 'text/html');
    if (sent && !allowsChanges(fresh)) dropToken(sent);
    // A touch or a text selection pauses updates for a limited time.
    if ((!touched && getSelection().isCollapsed) || performance.now() - shown > MAX_PAUSE) {
      shown = performance.now();
      setTitle(fresh.title);
      change(document.body, fresh.body);
    }
  } catch (error) {
    if (pending === now) lost(status === 401 ? 'Signed out' : 'No response');
  } finally {
    clearTimeout(limit);
    if (pending === now && !document.hidden) {
      const follows = events.readyState === EventSource.OPEN;
      if (events.readyState === EventSource.CLOSED && Date.now() - connectedAt > RECONNECT_DELAY) follow();
      const interval = follows ? STREAM_INTERVAL : POLL_INTERVAL;
      scheduleRefresh(hasEvents ? BUSY_INTERVAL : isMeasuring() ? MEASURE_DELAY : interval);
    }
    if (pending === now) pending = null;
  }
}

// The daemon no longer accepts this token for changes.
function dropToken(refused, consequence = 'The page is read-only now.') {
  if (token() !== refused) return;
  sessionStorage.removeItem('token');
  hasEvents = true;
  report(`The token is no longer valid: api_token was changed. ${consequence} Enter the new token to make changes.`);
}

// A background tab does not refresh, so its title must not show a state.
function setTitle(title) {
  document.title = document.hidden ? nodeName() : title;
}

// Marks the page as stale, so that it is not mistaken for the current state.
function lost(reason) {
  setTitle(`? ${reason} – ${nodeName()}`);
  const head = document.querySelector('body > header');
  if (head.className === 'lost') return;
  head.className = 'lost';
  const time = head.querySelector('time').textContent;
  head.querySelector('b').textContent = '?';
  document.getElementById('verdict').textContent = `${reason} since ${time}`;
}

// Makes an element equal to another one. Expanded sections and user input are kept.
function change(old, fresh) {
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== 'open') old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value && name !== 'open') old.setAttribute(name, value);
  }
  if (old.nodeName === 'DIALOG') return;
  const ids = new Set([...fresh.children].map((it) => it.id));
  for (const it of [...old.children]) if (it.id && !ids.has(it.id)) it.remove();
  let cursor = old.firstChild;
  for (const next of [...fresh.childNodes]) {
    // Drop the whitespace between removed elements.
    while (cursor?.nodeType === 3 && next.nodeType === 1) cursor = drop(cursor);
    let same = cursor;
    // Search only unmatched nodes: two proxies may have backends of one name.
    while (next.id && same && same.id !== next.id) same = same.nextSibling;
    if (!same || same.nodeName !== next.nodeName || (same.id ?? '') !== (next.id ?? '')) {
      old.insertBefore(document.importNode(next, true), cursor);
      continue;
    }
    if (same !== cursor) old.insertBefore(same, cursor);
    else cursor = cursor.nextSibling;
    if (same.nodeType === 1) change(same, next);
    else if (same.data !== next.data) same.data = next.data;
  }
  while (cursor) cursor = drop(cursor);
}

// Removes a node. Returns the next one.
function drop(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function follow() {
  events?.close();
  connectedAt = Date.now();
  events = new EventSource(here('/v1/events'));
  events.onmessage = onEvent;
  events.onopen = onEvent;
}

function go(address) {
  history.pushState(null, '', address);
  refresh();
}

// Shows a prompt. Resolves to the user's input, or to false.
// There is one dialog: a later prompt waits until the user has closed the current one.
function ask(text, wants, isReport = false) {
  lastPrompt = lastPrompt.then(() => show(text, wants, isReport));
  return lastPrompt;
}

// Shows a result. It has no Cancel button, which would suggest that the command can be undone.
const report = (text) => ask(text, false, true);

function show(text, wants, isReport) {
  const dialog = document.querySelector('dialog');
  const [input] = dialog.getElementsByTagName('input');
  dialog.querySelector('p').textContent = text;
  input.hidden = !wants;
  dialog.querySelector('button[formnovalidate]').hidden = isReport;
  input.value = '';
  dialog.returnValue = '';
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => resolve(dialog.returnValue === 'yes' && (wants ? input.value : 'yes'));
  });
}

// Sends a command, and shows its outcome on each node.
async function send(path, command) {
  const body = JSON.stringify(command);
  const sent = { method: 'POST', headers: { ...headers(), 'Content-Type': 'application/json' }, body };
  const used = token();
  let response, outcome;
  try {
    response = await fetch(here(path), sent);
    outcome = await response.json();
  } catch {
    return report('No response. Check whether the command took effect before you try again.');
  }
  const isRefused = response.status === 401 && used && used === token();
  if (isRefused) dropToken(used, 'The command was not run.');
  refresh();
  if (isRefused) return;
  if (response.status === 409 && !command.force && `${outcome.error} ${outcome.hint}`.includes('--force')) {
    const [reason] = outcome.error.split(': repeat ');
    const question = path.endsWith('/handover') ? 'Hand over anyway?' : 'Take it out anyway?';
    if (await ask(`${reason}. ${question}`)) await send(path, { ...command, force: true });
    return;
  }
  const nodes = (outcome.nodes ?? []).map(({ name, missed }) =>
    missed ? `✕ ${name} was missed: ${missed.message}` : `✓ ${name} confirmed`);
  await report([outcome.message ?? `${outcome.error}. ${outcome.hint ?? ''}`, ...nodes].join('\n'));
}

// Asks what to do with a server. Fields that the action does not take are disabled, and so hidden and not sent.
function changeServer({ verb, server, virtual, real, label }) {
  const dialog = document.getElementById('command');
  const form = dialog.firstChild;
  form.reset();
  form.firstChild.textContent = server ?? label;
  form.verb.value = verb;
  form.verb.onchange = () => {
    form.weight.disabled = form.verb.value !== 'weight';
    form.minutes.disabled = form.verb.value === 'enable';
  };
  form.verb.onchange();
  dialog.returnValue = '';
  dialog.showModal();
  dialog.onclose = () => {
    if (dialog.returnValue !== 'yes') return;
    const given = Object.fromEntries(new FormData(form));
    send(`/v1/servers/${given.verb}`, {
      server,
      virtual_server: virtual,
      real_server: real,
      weight: given.weight ? Number(given.weight) : undefined,
      for_ms: given.minutes ? given.minutes * 60000 : undefined,
      local: given.nodes === 'local',
    });
  };
}

// Asks for the token, and keeps it if the page that comes with it allows changes.
async function enter() {
  const given = await ask('Enter the token from the api_token file:', true);
  if (!given) return;
  const sent = { headers: { Authorization: `Bearer ${given.trim()}` }, cache: 'no-store' };
  const text = await fetch(page(), sent).then((it) => it.text()).catch(() => '');
  if (allowsChanges(new DOMParser().parseFromString(text, 'text/html'))) {
    sessionStorage.setItem('token', given.trim());
  } else await report('The token was not accepted. Changes need the token from api_token, not api_read_token.');
}

document.addEventListener('click', async (event) => {
  const link = event.target.closest('a[href^="/?"]');
  if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    go(link.getAttribute('href').split('#')[0]);
  }
  const button = event.target.closest('button');
  if (button?.dataset.verb) changeServer(button.dataset);
  if (button?.dataset.post && (await ask(button.dataset.ask))) send(button.dataset.post, {});
  if (button?.id === 'token') {
    if (token()) sessionStorage.removeItem('token');
    else await enter();
    refresh();
  }
});

document.addEventListener('input', ({ target }) => {
  if (target.id !== 'q') return;
  const address = new URL(location);
  address.searchParams.set('q', target.value);
  if (!target.value) address.searchParams.delete('q');
  history.replaceState(null, '', address.pathname + address.search);
  scheduleRefresh(EVENT_DELAY);
});
document.addEventListener('submit', (event) => event.target.role === 'search' && event.preventDefault());

document.addEventListener('keydown', (event) => {
  if (event.key === '/' && event.target.tagName !== 'INPUT' && !event.ctrlKey) {
    event.preventDefault();
    document.getElementById('q')?.focus();
  }
});

for (const [name, is] of [['pointerdown', true], ['pointerup', false], ['pointercancel', false]]) {
  document.addEventListener(name, () => (touched = is));
}
addEventListener('popstate', refresh);
document.addEventListener('visibilitychange', () => {
  if (document.hidden) {
    clearTimeout(timer);
    events.close();
    setTitle();
  } else {
    follow();
    refresh();
  }
});

document.documentElement.className = 'js';
follow();
scheduleRefresh(isMeasuring() ? MEASURE_DELAY : STREAM_INTERVAL);
