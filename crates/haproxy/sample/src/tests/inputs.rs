//! The inputs with which the tests evaluate expressions: a request, a few variables, one backend.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{Head, Version};
use proxy_select::stick::{Data, KeyType, Settings, Store, Table};

use crate::compiler::{Compiler, Files};
use crate::inputs::{
    Bytes, Capacity, Connection, Inputs, Overrides, ProcessStatus, ProcessView, ProxyStatus,
    ServerStatus,
};
use crate::record::Record;
use crate::users::{Password, User, UserList};
use crate::value::Value;
use crate::variables::{Name, Variables};

/// In-memory files by name.
pub(crate) struct MemoryFiles(HashMap<&'static str, &'static str>);

impl Files for MemoryFiles {
    fn read(&self, path: &str) -> Result<String, String> {
        self.0.get(path).map(|text| (*text).to_owned()).ok_or_else(|| format!("no file {path}"))
    }
}

/// The state of a process that has a frontend `fe` and a backend `tb` with a table.
pub(crate) struct Process {
    table: Arc<Table>,
    variables: Mutex<Variables>,
}

impl ProcessView for Process {
    fn proxy(&self, name: &str) -> Option<ProxyStatus> {
        (name == "tb").then(ProxyStatus::default)
    }
    fn capacity(&self, name: &str) -> Option<Capacity> {
        (name == "tb").then_some(Capacity { free_slots: Some(0), free_capacity: Some(0) })
    }
    fn server(&self, _: &str, _: &str) -> Option<ServerStatus> {
        None
    }
    fn table(&self, name: &str) -> Option<Arc<Table>> {
        (name == "tb").then(|| Arc::clone(&self.table))
    }
    fn process_variables(&self) -> &Mutex<Variables> {
        &self.variables
    }
    fn table_time(&self) -> proxy_select::Time {
        self.process().uptime.into()
    }

    fn process(&self) -> ProcessStatus {
        ProcessStatus { host: "vm".into(), uptime: Duration::from_secs(5), ..Default::default() }
    }
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_797_501_455)
    }
    fn utc_offset(&self, _: SystemTime) -> i32 {
        0
    }
}

/// Owns everything that the inputs borrow.
pub(crate) struct Fixture {
    pub(crate) process: Process,
    pub(crate) client: Connection,
    pub(crate) request: Head,
    pub(crate) record: Record,
    pub(crate) variables: RefCell<Variables>,
    pub(crate) captures: Vec<Option<Vec<u8>>>,
    pub(crate) overrides: Overrides,
    private: RefCell<Option<Box<dyn std::any::Any>>>,
    files: MemoryFiles,
}

const MAPS: [(&str, &str); 4] = [
    ("m", "# c\n/a /ALPHA\n/a/b two words  \n"),
    ("mi", "127.0.0.0/8 12\n10.0.0.0/8 x\n"),
    ("mr", "^/(a)/(.*)$ X\\1-\\2\n"),
    ("pl", "#x\n /a\n"),
];

impl Fixture {
    pub(crate) fn new() -> Self {
        let mut request =
            Head::request(b"GET", b"/a/b.html?x=1&y=two%20words&x=3", Version::Http11);
        for (name, value) in [
            ("host", "www.Example.com:8080"),
            ("user-agent", "Test/1.0 (a; b)"),
            ("cookie", "a=1; b=2; a=3"),
            ("x-multi", "one, two"),
            ("x-multi", "three"),
            ("x-num", "42"),
            ("x-addr", "192.0.2.7"),
            ("x-empty", ""),
            ("x-json", r#"{"a":{"b":[1,"two"]},"t":true}"#),
            ("authorization", "Basic dXNlcjpwYXNz"),
        ] {
            request.add(name.as_bytes(), value.as_bytes());
        }
        let address = |text: &str| Some(text.parse().expect("an address"));
        let client = Connection {
            source: address("127.0.0.1:42810"),
            destination: address("127.0.0.1:23471"),
            ..Connection::default()
        };
        let at = UNIX_EPOCH + Duration::from_millis(1_797_501_506_155);
        let mut record = Record::new("fe".into(), at, true);
        record.client = client.source;
        record.frontend_address = client.destination;
        record.request_line = Some(b"GET /a/b.html?x=1&y=two%20words&x=3 HTTP/1.1".to_vec());
        let mut variables = Variables::default();
        let name = |text| Name::parse(text).expect("a name");
        variables.set(&name("txn.a"), Value::text(b"alpha"));
        variables.set(&name("txn.n"), Value::Int(7));
        let store = |data| Store { data, count: 1, period: Duration::ZERO };
        let table = Table::new(Settings {
            kind: KeyType::Ip,
            size: 100,
            expire: None,
            no_purge: false,
            mirrors: false,
            byte_rate_unit: 1,
            by_address: false,
            store: vec![store(Data::Gpc0), store(Data::ConnectionCount)],
        });
        Self {
            process: Process { table: Arc::new(table), variables: Mutex::default() },
            client,
            request,
            record,
            variables: RefCell::new(variables),
            captures: Vec::new(),
            overrides: Overrides::default(),
            private: RefCell::default(),
            files: MemoryFiles(MAPS.into()),
        }
    }

    pub(crate) fn compiler(&self) -> Compiler<'_> {
        let user = User {
            name: "user".to_owned(),
            password: Password::Plain("pass".to_owned()),
            groups: vec!["g1".to_owned()],
        };
        let users =
            UserList { name: "ul".to_owned(), groups: user.groups.clone(), users: vec![user] };
        let mut compiler = Compiler::new(&self.files, vec![Arc::new(users)]);
        compiler.start_proxy("fe");
        compiler
    }

    pub(crate) fn inputs(&self) -> Inputs<'_> {
        Inputs {
            process: &self.process,
            client: &self.client,
            server: None,
            frontend: "fe",
            backend: None,
            server_name: None,
            request: Some(&self.request),
            form: None,
            request_follows: false,
            body_follows: false,
            response: None,
            body: Bytes { data: b"", complete: true },
            payload: Bytes { data: b"", complete: true },
            variables: &self.variables,
            tracked: &[],
            record: &self.record,
            captured_request: &self.captures,
            captured_response: &self.captures,
            first_request: true,
            overrides: &self.overrides,
            acl_trace: None,
            private: &self.private,
            log_line: None,
        }
    }
}
