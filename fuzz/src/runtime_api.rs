//! Runtime API commands (`stats socket`) and server state files: nothing panics, and the resulting
//! server state round-trips.
//!
//! Input: one command per line. Text after a NUL is the payload; a payload without a command is a
//! state file.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use haproxy_cfg::{Config, Memory, Options, load};
use proxy_admin::api::run_for_script;
use proxy_admin::listen::Listeners;
use proxy_admin::restore_states;
use proxy_admin::state::Generation;
use proxy_admin::{Running, Token};

const CONFIG: &str = "\
defaults
 mode http
 timeout client 1s
 timeout server 1s
 timeout connect 1s
frontend f
 bind 192.0.2.1:80
 http-request deny if { src -f list }
 http-request set-var(proc.a) path,map(map)
 stick-table type ip size 10 expire 1m store gpc0,http_req_rate(10s),server_id
 default_backend b
backend b
 cookie S insert
 balance leastconn
 stick-table type string len 8 size 10 store gpt(2),gpc_rate(2,1s)
 server s1 192.0.2.1:80 check weight 10 cookie a
 server s2 192.0.2.2:80 track s1 backup
peers p
 peer localhost 127.0.0.1:1024
 table t type integer size 10 store conn_cnt
cache c
 total-max-size 4
resolvers r
 nameserver n 127.0.0.1:53
";

/// More commands would cover no new code.
const MAX_COMMANDS: usize = 30;

pub fn run(data: &[u8]) {
    let proxy = IdleProxy::new();
    for line in data.split(|&byte| byte == b'\n').take(MAX_COMMANDS) {
        let text = String::from_utf8_lossy(line);
        let (line, payload) = match text.split_once('\0') {
            Some((line, payload)) => (line, Some(payload.replace('\r', "\n"))),
            None => (&*text, None),
        };
        if let ("", Some(states)) = (line, &payload) {
            restore_states(&proxy.generation(), Some(states));
            continue;
        }
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let _ = run_for_script(&words, payload.as_deref(), proxy.generation().id, &proxy);
    }
    let state = || {
        let words = ["show", "servers", "state"].map(str::to_owned);
        run_for_script(&words, None, proxy.generation().id, &proxy)
    };
    let before = state();
    assert!(before.starts_with("1\n"));
    restore_states(&proxy.generation(), Some(&before));
    assert_eq!(state().lines().count(), before.lines().count());
}

/// A proxy without listeners.
struct IdleProxy(Mutex<Arc<Generation>>);

thread_local! {
    static INITIAL_CONFIG: Arc<Config> = Arc::new(initial_config());
}

fn initial_config() -> Config {
    let path = PathBuf::from("h.cfg");
    let files = Memory::new()
        .with(&path, CONFIG)
        .with("list", "10.0.0.0/8\n192.0.2.7\n")
        .with("map", "/a b\n/c d\n");
    let loaded = load(&[path], &Options::default(), &files);
    let findings = loaded.lines(1);
    loaded.config.unwrap_or_else(|| panic!("{findings}"))
}

impl IdleProxy {
    fn new() -> Self {
        let process = Arc::new(proxy_admin::new_process());
        Self(Mutex::new(Arc::new(Generation::new(
            INITIAL_CONFIG.with(Arc::clone),
            process,
            None,
            1,
        ))))
    }
}

impl Running for IdleProxy {
    fn generation(&self) -> Arc<Generation> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn listeners(&self) -> Listeners {
        Listeners::default()
    }

    fn try_apply(&self, config: Config, from: u64) -> bool {
        let old = self.generation();
        let process = Arc::clone(&old.process);
        let new = Generation::new(Arc::new(config), process, Some(&old), from + 1);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        true
    }

    fn modify_config(&self, change: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        let old = self.generation();
        let mut config = (*old.config).clone();
        change(&mut config);
        self.try_apply(config, old.id);
        Ok(())
    }

    fn connections_per_thread(&self) -> Vec<u32> {
        vec![0]
    }

    fn sync_threads(&self, _: Token) {}
}
