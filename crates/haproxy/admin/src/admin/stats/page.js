// Adds select-all, and keeps what the reader has selected, opened and typed when the page is loaded again.
(() => {
  const all = (selector, root = document) => [...root.querySelectorAll(selector)];
  const boxes = (root) => all('[name=s]', root);
  const sections = all('main > details');
  const filter = document.querySelector('[name=scope]');
  const key = `statistics ${document.body.dataset.uri}`;
  // An older selection is no longer what the reader has in mind.
  const MAX_AGE = 60000;
  let submitted, timer;

  function showSelection(section) {
    const toggle = section.querySelector('.all input');
    if (!toggle) return;
    const count = boxes(section).filter((it) => it.checked).length;
    toggle.checked = count === boxes(section).length;
    toggle.indeterminate = count > 0 && !toggle.checked;
  }

  function save() {
    const state = { time: Date.now(), sections: [] };
    for (const section of sections) {
      const { id, open } = section;
      const selected = boxes(section).filter((it) => it.checked).map((it) => it.value);
      if (section === submitted) {
        state.position = { id, top: section.getBoundingClientRect().top };
        state.sections.push({ id, open, selected: [] });
      } else if (selected.length > 0 || open !== 'open' in section.dataset) {
        state.sections.push({ id, open, selected, action: section.querySelector('select')?.value });
      }
    }
    if (filter.value !== filter.defaultValue && submitted !== filter.form) state.typed = filter.value;
    state.isTyping = document.activeElement === filter;
    // A section that the reader has closed must not hide the result of a search.
    if (submitted === filter.form) state.sections = state.sections.filter((it) => it.open);
    sessionStorage.setItem(key, JSON.stringify(state));
  }

  function restore() {
    const state = JSON.parse(sessionStorage.getItem(key));
    if (!state || Date.now() - state.time > MAX_AGE) return;
    for (const { id, open, selected, action } of state.sections) {
      const section = document.getElementById(id);
      if (!section) continue;
      section.open = open;
      for (const box of boxes(section)) box.checked = selected.includes(box.value);
      for (const list of all('select', section)) list.value = action ?? '';
      showSelection(section);
    }
    filter.value = state.typed ?? filter.value;
    if (state.isTyping) {
      filter.focus({ preventScroll: true });
      filter.setSelectionRange(filter.value.length, filter.value.length);
    }
    const section = state.position && document.getElementById(state.position.id);
    if (section) scrollBy(0, section.getBoundingClientRect().top - state.position.top);
  }

  // Replaces the refresh of the Refresh header, which `stop` cancels, with one in at least this many seconds.
  function scheduleRefresh(minimum) {
    const seconds = document.body.dataset.refresh;
    if (!seconds || submitted || document.readyState !== 'complete') return;
    stop();
    clearTimeout(timer);
    timer = setTimeout(() => location.reload(), Math.max(seconds, minimum) * 1000);
  }

  // A refresh would close the list of actions, or swallow a key.
  for (const type of ['pointerdown', 'keydown']) {
    addEventListener(type, ({ target }) => target.matches('select, [name=scope]') && scheduleRefresh(10));
  }
  // With a fragment in the address, the header's refresh only scrolls.
  addEventListener('load', () => location.hash && setTimeout(scheduleRefresh, 0, 1));
  addEventListener('change', ({ target }) => {
    const section = target.closest('main > details');
    if (!section) return;
    if (target.matches('.all input')) for (const box of boxes(section)) box.checked = target.checked;
    showSelection(section);
  });
  addEventListener('submit', ({ target: form }) => {
    clearTimeout(timer);
    submitted = form.closest('main > details') ?? form;
  });
  addEventListener('click', (event) => {
    const link = event.target.closest('a');
    if (link?.matches('.outcome a')) {
      event.preventDefault();
      history.replaceState(null, '', link.href);
      link.parentNode.remove();
      scheduleRefresh(1);
    } else if (link?.hash) {
      const section = document.getElementById(link.hash.slice(1));
      if (!section) return;
      event.preventDefault();
      section.open = true;
      section.scrollIntoView();
    }
  });
  addEventListener('pagehide', save);
  addEventListener('pageshow', () => (submitted = undefined));
  for (const label of all('.all')) label.hidden = false;
  const linked = document.getElementById(location.hash.slice(1));
  if (linked) linked.open = true;
  restore();
})();
