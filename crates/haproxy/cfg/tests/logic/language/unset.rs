//! A secret that is empty because of its variable is an error.

use haproxy_cfg::{Loaded, Memory, Options, load};

fn read(text: &str, version: &str, word: Option<&str>) -> Loaded {
    let mut environment = Memory::new().with("a.cfg", format!("{text}\n"));
    environment = environment.with_variable("STANDFAST_HAPROXY_VERSION", version);
    if let Some(word) = word {
        environment = environment.with_variable("WORD", word);
    }
    load(&["a.cfg".into()], &Options::default(), &environment)
}

#[test]
fn the_error_names_the_line_and_the_variable() {
    for text in [
        "defaults\n stats auth \"admin:${WORD}\"",
        "defaults\n stats auth \"${NAME}:${WORD-}\"",
        "userlist a\n user me insecure-password \"$WORD\"",
        "userlist a\n user me insecure-password \"$WORD\" groups g\n group g",
        "userlist a\n user me password \"$WORD\"",
        "global\n cluster-secret \"$WORD\"",
        "backend a\n dynamic-cookie-key \"$WORD\"",
        "backend a\n http-request set-header a %[path,hmac(sha256,\"$WORD\"),hex]\n mode http",
        "backend a\n http-request deny unless { url,jwt_verify(HS256,\"$WORD\") 1 }\n mode http",
    ] {
        // From 3.0 on, an unset variable leaves no word.
        for version in ["2.6", "3.2"] {
            for word in [None, Some("")] {
                let loaded = read(text, version, word);
                let error = "[a.cfg:2] : the secret is empty: the variable WORD is unset or empty";
                assert!(loaded.public_lines(1).contains(error), "{text}\n{}", loaded.lines(1));
                assert!(loaded.lines(1).contains(error), "{text}\n{}", loaded.lines(1));
                assert!(loaded.config.is_none());
            }
            let loaded = read(text, version, Some("a2V5"));
            assert!(loaded.config.is_some(), "{text}\n{}", loaded.lines(1));
        }
    }
}

#[test]
fn an_unset_variable_next_to_a_secret_is_valid() {
    for text in [
        "defaults\n stats auth \"admin${WORD}:secret\"",
        "defaults\n stats auth \"admin:secret${WORD}\"",
        "defaults\n stats auth \"admin:${WORD-secret}\"",
        "userlist a\n user me insecure-password secret groups \"$WORD\"",
    ] {
        let loaded = read(text, "2.6", None);
        assert!(loaded.config.is_some(), "{text}\n{}", loaded.lines(1));
    }
}
