//! Typos in numbers and quotes that Keepalived tolerates.

use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::{Options, load_text};

use super::router;

/// Asserts that `text` gives the same model with `typo` and with `right` substituted for `%`.
fn reads_as(text: &str, typo: &str, right: &str) {
    let model = |words: &str| {
        let loaded = load_text(&text.replace('%', words), &Options::default());
        lower(&loaded.tree, &BuiltinNames).model
    };
    assert_eq!(model(typo), model(right), "{typo}");
}

#[test]
fn a_quote_that_opens_at_the_end_of_a_command_is_dropped() {
    for typo in [r#""/bin/x a"""#, r#""/bin/x a"'"#, r#""/bin/x a'""#] {
        reads_as("vrrp_script s {\n script %\n}\n", typo, r#""/bin/x a""#);
        reads_as(&router("notify_master %"), typo, r#""/bin/x a""#);
    }
    reads_as(&router("notify_master %"), "/bin/x\" \r", "/bin/x");
}

const SCRIPT: &str = "vrrp_script s {\n script /bin/x\n %\n}\n";

#[test]
fn blanks_before_a_quoted_number_are_ignored() {
    reads_as(SCRIPT, "weight \" -20\"", "weight -20");
    reads_as(&router("track_interface {\n eth1 weight %\n }"), "\" -20 \"", "-20");
    reads_as(&router("priority %"), "\" 150\"", "150");
    reads_as(&router("advert_int %"), "\" 2\"", "2");
}

#[test]
fn trailing_characters_of_a_number_are_ignored() {
    reads_as(SCRIPT, "weight -20s", "weight -20");
    reads_as(SCRIPT, "fall 3x", "fall 3");
    reads_as(SCRIPT, "timeout 5S", "timeout 5");
    reads_as(&router("track_interface {\n eth1 weight %\n }"), "-20m", "-20");
    reads_as(&router("garp_extra_if %"), "30s", "30");
    reads_as("global_defs {\n smtp_server 192.0.2.25 %\n}\n", "2525;", "2525");
    // A different unit, and a line that Keepalived ignores.
    reads_as(SCRIPT, "timeout 500ms", "timeout never");
    reads_as(&router("unicast_ttl %\n unicast_peer {\n 192.0.2.2\n }"), "64;", "many");
}

#[test]
fn an_instance_with_several_names_is_not_used() {
    reads_as("%", &router("").replace("instance V", "instance V W"), "");
}
