//! Client data through `haproxy.cfg` sample expressions: nothing panics, a result from a prefix of
//! the stream holds when more data arrives, and inverse converters round-trip.
//!
//! Input: a selector for the expression, the length of the prefix (in 1/256), then the stream.

use std::any::Any;
use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::Head;
use http::h1::{Limits, parse_request, parse_response};
use proxy_select::stick::{Data, KeyType, Settings, Store, Table};
use sample::inputs::{
    Bytes, Connection, Inputs, Overrides, ProcessStatus, ProcessView, ProxyStatus, ServerStatus,
};
use sample::record::Record;
use sample::users::{Password, User, UserList};
use sample::variables::Variables;
use sample::{Compiler, Expression, Files, Found};

/// Fetches that inspect the stream. Once they have a result, more bytes must not change it.
const STABLE: &[&str] = &[
    "req.ssl_sni",
    "req.ssl_alpn",
    "req.ssl_ver",
    "req.ssl_hello_type",
    "req.ssl_ec_ext",
    "req.ssl_st_ext",
    "res.ssl_hello_type",
    "req.rdp_cookie",
    "req.rdp_cookie(mstshash)",
    "req.rdp_cookie_cnt",
    "req.payload(3,5)",
    "req.payload_lv(0,2)",
    "req.payload_lv(2,1,+3)",
    "req.payload_lv(5,2,-1)",
    "req.proto_http",
    "distcc_param(ARGC)",
    "distcc_body(DOTI,2)",
];

/// Converters that undo each other.
const PAIRS: &[(&str, &str)] = &[
    ("req.body,base64,b64dec,hex", "req.body,hex"),
    ("req.body,ub64enc,ub64dec,hex", "req.body,hex"),
    ("req.body,url_enc,url_dec,upper", "req.body,upper"),
];

/// Expressions that only must not panic.
const ANY: &[&str] = &[
    "req.payload(0,0),mqtt_is_valid",
    "req.payload(0,0),fix_is_valid",
    "req.body,json_query('$.a')",
    "req.body,json_query('$.a.b[1]',int)",
    "req.body,json_query('$[0][1].x')",
    "req.body,json",
    "req.body,json(utf8)",
    "req.body,json(utf8s)",
    "req.body,json(utf8p)",
    "req.body,json(utf8ps)",
    "req.body,ungrpc(1)",
    "req.body,ungrpc(1.2,sint64)",
    "req.body,protobuf(1,double)",
    "req.body,protobuf(2.3)",
    "req.body,protobuf(1,float)",
    "req.body,mqtt_field_value(connect,username)",
    "req.body,mqtt_field_value(connect,17)",
    "req.body,mqtt_field_value(connack,reason_code)",
    "req.body,fix_tag_value(35)",
    "req.body,fix_tag_value(MsgType)",
    "req.body,url_dec",
    "req.body,url_dec(1)",
    "req.body,b64dec",
    "req.body,ub64dec",
    "req.body,hex2i",
    "req.body,be2hex(:,3)",
    "req.body,be2hex(:,3,1)",
    "req.body,be2dec(:,2)",
    "req.body,be2dec(:,7,1)",
    "req.body,regsub('a+b*','<&\\0>',g)",
    "req.body,regsub('(a|ab)(c|bcd)(d*)','\\3\\2\\1',gi)",
    "req.body,regsub('^','x',g)",
    "req.body,word(3,',')",
    "req.body,word(-2,',',0)",
    "req.body,field(3,',;',2)",
    "req.body,field(-3,',',0)",
    "req.body,bytes(2,3)",
    "req.body,host_only",
    "req.body,port_only",
    "req.body,language('de;en-GB;fr',en)",
    "req.body,ltrim(' x'),rtrim(' y')",
    "req.body,length",
    "req.body,sha1,hex",
    "req.body,xxh3",
    "req.body,wt6(1)",
    "req.body,djb2(1)",
    "req.body,crc32c(1)",
    "req.body,jwt_header_query('$.alg')",
    "req.body,jwt_payload_query('$.exp',int)",
    "req.body,jwt_payload_query",
    "req.body,jwt_verify(HS256,secret)",
    "req.body,jwt_decrypt_secret(MDEyMzQ1Njc4OWFiY2RlZg==)",
    "req.body,eth.data,ip.fp(7)",
    "req.body,ip.data,tcp.options.tsval",
    "req.body,ipmask(24,64)",
    "req.body,add(1),utime(%Y-%m-%dT%H:%M:%SZ %a %j %U)",
    "req.body,add(0),http_date(3,ms)",
    "req.body,add(0),http_date(-3,us)",
    "req.body,add(0),ltime(%c %s %Z %z)",
    "req.body,mul(3),div(-1),mod(7),neg",
    "req.body,add(0),htonl,hex",
    "req.body,map_ip(nets,none)",
    "req.body,map_dom(names)",
    "req.body,map_dir(names)",
    "req.body,map_reg(expressions)",
    "req.body,map_regm(expressions)",
    "req.body,map_end(names)",
    "req.body,map_sub(names)",
    "req.body,map_beg(names)",
    "req.body,map_int(numbers,none)",
    "req.body,in_table(tb)",
    "req.body,table_gpc0(tb)",
    "req.body,strcmp(txn.a)",
    "req.body,concat(a,txn.a,b)",
    "req.body,add_item(',',txn.a,x)",
    "req.body,aes_gcm_dec(128,AAAAAAAAAAAAAAAA,AAAAAAAAAAAAAAAAAAAAAA==,AAAAAAAAAAAAAAAAAAAAAA==)",
    "req.body_param(a)",
    "req.body_size",
    "url_param(a)",
    "url_param(a,;)",
    "urlp_val",
    "url_ip",
    "url_port",
    "url32+src",
    "base",
    "baseq",
    "path",
    "pathq",
    "query",
    "capture.req.uri",
    "req.hdr(x)",
    "req.hdr(x,-2)",
    "req.hdr(x,2)",
    "req.fhdr(x,-1)",
    "req.hdr_ip(x-forwarded-for,-1)",
    "req.hdr_val(x)",
    "req.hdr_cnt(x)",
    "req.hdr_names",
    "req.hdrs",
    "req.hdrs_bin,hex",
    "req.cook(a)",
    "req.cook_cnt",
    "req.cook_val(a)",
    "res.cook(a)",
    "res.cook_cnt",
    "http_auth(ul)",
    "http_auth_user",
    "http_auth_pass",
    "http_auth_type",
    "http_auth_bearer",
    "http_auth_group(ul)",
    "req.hdr(x),language('de;en')",
    "method",
    "req.ver",
    "status",
];

/// Evaluates an expression on the stream, and on the HTTP message parsed from it.
pub fn run(data: &[u8]) {
    let Some((&[which, part], stream)) = data.split_first_chunk() else { return };
    ALL.with(|all| {
        let which = usize::from(which) % (all.stable.len() + all.pairs.len() + all.any.len());
        let context = Context::new(stream);
        if let Some(expression) = all.stable.get(which) {
            let first = &stream[..stream.len() * usize::from(part) / 256];
            // No HTTP message has been parsed at this stage.
            let evaluate = |data, complete| {
                let payload = Bytes { data, complete };
                expression.eval(&Inputs {
                    request: None,
                    response: None,
                    payload,
                    ..context.inputs()
                })
            };
            let (early, late) = (evaluate(first, false), evaluate(stream, true));
            assert_ne!(late, Found::NotYet, "{}", expression.text());
            assert!(early == Found::NotYet || early == late, "{}", expression.text());
        } else if let Some((one, other)) = all.pairs.get(which - all.stable.len()) {
            let inputs = context.inputs();
            if let (Found::Value(one), Found::Value(other)) =
                (one.eval(&inputs), other.eval(&inputs))
            {
                assert_eq!(one, other);
            }
        } else {
            let expression = &all.any[which - all.stable.len() - all.pairs.len()];
            if let Found::Value(value) = expression.eval(&context.inputs()) {
                let _ = (value.to_int(), value.to_address(), value.into_bytes());
            }
        }
    });
}

struct All {
    stable: Vec<Expression>,
    pairs: Vec<(Expression, Expression)>,
    any: Vec<Expression>,
}

thread_local! {
    static ALL: All = All::new();
    static PROCESS: &'static Process = Box::leak(Box::new(Process::new()));
}

impl All {
    fn new() -> Self {
        let user = User {
            name: "user".to_owned(),
            password: Password::Plain("pass".to_owned()),
            groups: vec!["g1".to_owned()],
        };
        let users =
            UserList { name: "ul".to_owned(), groups: user.groups.clone(), users: vec![user] };
        let mut compiler = Compiler::new(&Maps, vec![Arc::new(users)]);
        compiler.start_proxy("fe");
        let mut compile = |text: &&str| match compiler.expression(text) {
            Ok(expression) => expression,
            Err(error) => panic!("{text}: {error}"),
        };
        Self {
            stable: STABLE.iter().map(&mut compile).collect(),
            pairs: PAIRS.iter().map(|(one, other)| (compile(one), compile(other))).collect(),
            any: ANY.iter().map(&mut compile).collect(),
        }
    }
}

struct Maps;

impl Files for Maps {
    fn read(&self, path: &str) -> Result<String, String> {
        Ok(match path {
            "nets" => "10.0.0.0/8 ten\n10.1.0.0/16 less\n2001:db8::/32 doc\n::/0 six\n",
            "names" => "a one\n/a/b two\nexample.com three\na.b four\n",
            "expressions" => "^(a|b)+$ <\\1>\n/(.*)/x(y)? \\2-\\1\n",
            "numbers" => "1 one\n5:10 some\n-3 less\n",
            other => return Err(format!("no file {other}")),
        }
        .to_owned())
    }
}

struct Process {
    table: Arc<Table>,
    variables: Mutex<Variables>,
}

impl Process {
    fn new() -> Self {
        let store = Store { data: Data::Gpc0, count: 1, period: Duration::ZERO };
        let table = Table::new(Settings { store: vec![store], ..Settings::new(KeyType::Ip, 100) });
        Self { table: Arc::new(table), variables: Mutex::default() }
    }
}

impl ProcessView for Process {
    fn proxy(&self, _: &str) -> Option<ProxyStatus> {
        None
    }
    fn server(&self, _: &str, _: &str) -> Option<ServerStatus> {
        None
    }
    fn table(&self, name: &str) -> Option<Arc<Table>> {
        (name == "tb").then(|| Arc::clone(&self.table))
    }
    fn table_time(&self) -> proxy_select::Time {
        Duration::ZERO.into()
    }
    fn process_variables(&self) -> &Mutex<Variables> {
        &self.variables
    }
    fn process(&self) -> ProcessStatus {
        ProcessStatus::default()
    }
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_797_501_455)
    }
    fn utc_offset(&self, _: SystemTime) -> i32 {
        3600
    }
}

/// The inputs of an expression. If the stream is not an HTTP message, all of it is the body.
struct Context<'a> {
    process: &'static Process,
    client: Connection,
    request: Option<Head>,
    response: Option<Head>,
    stream: &'a [u8],
    body: &'a [u8],
    record: Record,
    variables: RefCell<Variables>,
    overrides: Overrides,
    private: RefCell<Option<Box<dyn Any>>>,
}

impl<'a> Context<'a> {
    fn new(stream: &'a [u8]) -> Self {
        let limits = Limits { head: 16 * 1024, headers: 101 };
        let (mut request, mut response) = (Head::default(), Head::default());
        let of_request = parse_request(stream, &mut request, &limits, true).ok().flatten();
        let of_response = parse_response(stream, &mut response, b"GET", &limits, true);
        let of_response = of_response.ok().flatten();
        let client = Connection {
            source: Some(([198, 51, 100, 7], 40_000).into()),
            destination: Some(([198, 51, 100, 1], 80).into()),
            ..Connection::default()
        };
        let mut record = Record::new("fe".into(), UNIX_EPOCH, true);
        record.request_line = Some(stream[..stream.len().min(200)].to_vec());
        Self {
            process: PROCESS.with(|process| *process),
            client,
            request: of_request.is_some().then_some(request),
            response: of_response.is_some().then_some(response),
            stream,
            body: &stream[of_request.or(of_response).map_or(0, |parsed| parsed.length)..],
            record,
            variables: RefCell::default(),
            overrides: Overrides::default(),
            private: RefCell::default(),
        }
    }

    fn inputs(&'a self) -> Inputs<'a> {
        Inputs {
            log_line: Default::default(),
            process: self.process,
            client: &self.client,
            server: None,
            frontend: "fe",
            backend: None,
            server_name: None,
            request: self.request.as_ref(),
            form: None,
            request_follows: false,
            body_follows: false,
            response: self.response.as_ref(),
            body: Bytes { data: self.body, complete: true },
            payload: Bytes { data: self.stream, complete: true },
            variables: &self.variables,
            tracked: &[],
            record: &self.record,
            captured_request: &[],
            captured_response: &[],
            first_request: true,
            overrides: &self.overrides,
            acl_trace: None,
            private: &self.private,
        }
    }
}
