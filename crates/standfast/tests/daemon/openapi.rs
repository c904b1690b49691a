//! Validates responses against docs/openapi.json. An undocumented field is an error too.

use std::collections::BTreeSet;

use serde_json::Value;

/// The OpenAPI description, and which of its responses have been seen.
pub(crate) struct Description {
    all: Value,
    seen: BTreeSet<String>,
}

impl Description {
    pub(crate) fn read() -> Self {
        let text = include_str!("../../../../docs/openapi.json");
        Self { all: serde_json::from_str(text).expect("JSON"), seen: BTreeSet::new() }
    }

    /// The description of the path that matches `target`. Paths may have parameters.
    fn path(&self, target: &str) -> (&str, &Value) {
        let path: Vec<&str> = target.split('?').next().unwrap_or_default().split('/').collect();
        let paths = self.all["paths"].as_object().expect("paths");
        let matches = |described: &str| {
            let parts: Vec<&str> = described.split('/').collect();
            parts.len() == path.len()
                && parts.iter().zip(&path).all(|(a, b)| a == b || a.starts_with('{'))
        };
        let found = paths.iter().find(|(described, _)| matches(described));
        found.map(|(name, about)| (name.as_str(), about)).unwrap_or_else(|| panic!("no {target}"))
    }

    /// Checks the response to a request.
    #[track_caller]
    pub(crate) fn check(&mut self, method: &str, target: &str, status: u16, body: &str) {
        let (path, about) = self.path(target);
        let status = status.to_string();
        let listed = about[method.to_lowercase()]["responses"].get(&status);
        // Every unlisted response is a `Problem`, also for methods that a path does not have.
        let problem = &self.all["components"]["responses"]["Problem"];
        let response = self.resolved(listed.unwrap_or(problem));
        let (kind, content) =
            response["content"].as_object().expect("content").iter().next().expect("one");
        let location = format!("{method} {path} {status}");
        if kind == "application/json" {
            let value =
                serde_json::from_str(body).unwrap_or_else(|e| panic!("{location}: {e}: {body}"));
            if let Err(difference) = self.compare(&content["schema"], &value, &location) {
                panic!("{difference}\n{value:#}");
            }
        }
        if listed.is_some() {
            self.seen.insert(location);
        }
    }

    /// Checks the data of an event of a stream, which is to be an `Event` or a `Batch`.
    #[track_caller]
    pub(crate) fn check_event(&self, name: &str, data: &Value) {
        let schema = serde_json::json!({ "$ref": format!("#/components/schemas/{name}") });
        self.compare(&schema, data, "event").unwrap_or_else(|difference| panic!("{difference}"));
    }

    /// The described responses that have not been seen.
    pub(crate) fn unseen(&self) -> Vec<String> {
        let mut unseen = Vec::new();
        for (path, methods) in self.all["paths"].as_object().expect("paths") {
            for (method, about) in methods.as_object().expect("methods") {
                let responses = about["responses"].as_object().expect("responses").keys();
                let locations = responses.filter(|status| *status != "default");
                let locations =
                    locations.map(|it| format!("{} {path} {it}", method.to_uppercase()));
                unseen.extend(locations.filter(|location| !self.seen.contains(location)));
            }
        }
        unseen
    }

    fn resolved<'v>(&'v self, value: &'v Value) -> &'v Value {
        match value["$ref"].as_str() {
            Some(location) => {
                self.all.pointer(&location[1..]).unwrap_or_else(|| panic!("no {location}"))
            }
            None => value,
        }
    }

    fn compare(&self, schema: &Value, value: &Value, location: &str) -> Result<(), String> {
        let schema = self.resolved(schema);
        if let Some(choices) = schema["oneOf"].as_array() {
            let matches = |choice: &&Value| self.compare(choice, value, location).is_ok();
            let matching = choices.iter().filter(matches).count();
            return if matching == 1 {
                Ok(())
            } else {
                Err(format!("{location}: {matching} schemas match"))
            };
        }
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let named = match &schema["type"] {
            Value::Array(kinds) => kinds.clone(),
            one => vec![one.clone()],
        };
        if !named.iter().any(|it| it == kind || (it == "number" && kind == "integer")) {
            return Err(format!("{location}: {kind} instead of {}", schema["type"]));
        }
        if schema["enum"].as_array().is_some_and(|words| !words.contains(value)) {
            return Err(format!("{location}: {value} is none of {}", schema["enum"]));
        }
        if let (Some(all), Some(schema)) = (value.as_array(), schema.get("items")) {
            let mut each = all.iter().enumerate();
            each.try_for_each(|(at, item)| {
                self.compare(schema, item, &format!("{location}[{at}]"))
            })?;
        }
        if let (Some(fields), Some(described)) =
            (value.as_object(), schema["properties"].as_object())
        {
            for (name, value) in fields {
                let location = format!("{location}.{name}");
                let schema =
                    described.get(name).ok_or_else(|| format!("{location} is not described"))?;
                self.compare(schema, value, &location)?;
            }
            let mut required = schema["required"].as_array().into_iter().flatten();
            if let Some(name) =
                required.find(|name| !fields.contains_key(name.as_str().expect("a name")))
            {
                return Err(format!("{location}.{name} is missing"));
            }
        }
        Ok(())
    }
}
