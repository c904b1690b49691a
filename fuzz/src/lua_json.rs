//! The built-in JSON decoders for Lua: any text is parsed or rejected with a position, and they
//! agree with `serde_json` on everything that it accepts.

use lua::{Datum, Host, Kind, Scripts, Settings, Step};
use serde_json::Value;

const SCRIPT: &str = r#"
package.path, package.cpath = "./?.lua", "./?.so"
for _, name in ipairs { "cjson", "json.decode" } do
    core.register_converters(name, require(name).decode)
end"#;

/// A host with files that resemble those of Debian's modules.
struct Installed;

impl Host for Installed {
    fn call(&mut self, _: &str, args: Vec<Datum>) -> Result<Vec<Datum>, String> {
        let text = match args.first().and_then(Datum::text).as_deref() {
            Some(b"./cjson.so") => "",
            Some(b"./json/decode.lua") => r#"require("lpeg") require("json.decode.util")"#,
            Some(b"./json/util.lua") => {
                "return { null = print, InitArray = function(it) return it end }"
            }
            _ => return Ok(vec![Datum::Nil]),
        };
        Ok(vec![text.into()])
    }
}

thread_local! {
    static SCRIPTS: Scripts = {
        let mut scripts = Scripts::new(Settings { session: None, ..Settings::default() });
        scripts.load(true, "fuzzed.lua", SCRIPT.as_bytes(), &[], &mut Installed).unwrap();
        scripts
    };
}

pub fn run(data: &[u8]) {
    let wanted = serde_json::from_slice::<Value>(data).ok();
    // lua-json does not join the halves of a surrogate pair.
    let has_pair = data.windows(3).any(|it| it.eq_ignore_ascii_case(br"\ud"));
    for name in ["cjson", "json.decode"] {
        let mut run = SCRIPTS.with(|it| it.start(Kind::Converter, name, 0)).unwrap();
        let args = vec![data.into()];
        match (run.step(&mut Installed, &mut None, args), &wanted) {
            (Step::Done(values), Some(wanted)) if name == "cjson" || !has_pair => {
                assert!(is_same(&values[0], wanted, 8), "{name}: {values:?} for {wanted}");
            }
            (Step::Done(_), _) => {}
            (Step::Failed(why), None) => {
                assert!(why.contains(" at character ") || why.contains("UTF-16"), "{name}: {why}");
            }
            (step, _) => panic!("{name}: {step:?} for {wanted:?}"),
        }
    }
}

/// `levels` is the maximum nesting depth of tables that a script can return.
fn is_same(found: &Datum, wanted: &Value, levels: u32) -> bool {
    // `serde_json` does not always find the nearest number, which may be infinite.
    let is_near = |found: f64| {
        wanted.as_f64().is_some_and(|it| (it - found).abs() <= it.abs() * 1e-14 + 1e-300)
    };
    let has = |key: Datum, wanted: &Value| {
        found.entries().iter().any(|(known, it)| *known == key && is_same(it, wanted, levels - 1))
    };
    match (found, wanted) {
        (Datum::Nil, Value::Null) => true,
        (Datum::Nil, Value::Array(_) | Value::Object(_)) => levels == 0,
        (Datum::Bool(found), Value::Bool(wanted)) => found == wanted,
        (Datum::Int(found), _) => is_near(*found as f64),
        (Datum::Number(found), _) => is_near(found.clamp(f64::MIN, f64::MAX)),
        (Datum::Text(found), Value::String(wanted)) => found == wanted.as_bytes(),
        (Datum::Table(all), Value::Array(wanted)) => {
            all.len() == wanted.len() && (1..).zip(wanted).all(|(at, it)| has(Datum::Int(at), it))
        }
        (Datum::Table(all), Value::Object(wanted)) => {
            all.len() == wanted.len() && wanted.iter().all(|(key, it)| has(key.as_str().into(), it))
        }
        _ => false,
    }
}
