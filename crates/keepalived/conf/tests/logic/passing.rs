//! Serialisation of the model: round trips, shares, and rejection of corrupt data.

use keepalived_conf::Options;
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::{Model, Secret};
use keepalived_conf::passing::{EncodedModel, Share, decode, encode, replace_host_data};
use proptest::prelude::*;

use crate::common::{assert_round_trips, encoded};

const BOTH: &str = "
global_defs {
    router_id here
    smtp_server 192.0.2.25
    notification_email {
        root@example.net
    }
    smtp_login postmaster secret
}
SSL {
    ca /etc/ca.pem
}
track_file load {
    file /run/load
}
vrrp_script up {
    script \"/bin/true --now\" nobody
    weight -20
}
vrrp_instance V {
    interface eth0
    virtual_router_id 7
    priority 150
    auth_hmac {
        key 1 0123456789abcdef0123456789abcdef
    }
    virtual_ipaddress {
        192.0.2.1/24 dev eth1 label eth1:v
    }
    track_script {
        up weight 10
    }
}
virtual_server_group web {
    198.51.100.1-9 80
    fwmark 5
}
virtual_server group web {
    protocol TCP
    quorum_up \"/bin/echo up\"
    real_server 203.0.113.1 80 {
        weight 3
        HTTP_GET {
            url {
                path /
                status_code 200-204
                regex \"^ok$\"
            }
        }
    }
    real_server host.example.net 80 {
        FILE_CHECK {
            track_file load
        }
    }
}
virtual_server 198.51.100.20 53 {
    protocol UDP
    real_server 203.0.113.1 53 {
        UDP_CHECK {
            payload 00ff
            require_reply 0X
        }
    }
}
";

fn model(text: &str) -> Model {
    let loaded = keepalived_conf::load_text(text, &Options::default());
    let lowered = lower(&loaded.tree, &BuiltinNames);
    for finding in loaded.diagnostics.iter().chain(&lowered.diagnostics) {
        assert!(finding.class != keepalived_conf::diagnostic::Class::Fatal, "{}", finding.message);
    }
    lowered.model
}

#[test]
fn model_round_trips() {
    let model = model(BOTH);
    assert_eq!((model.vrrp.len(), model.virtual_servers.len()), (1, 2));
    assert_round_trips(&model);
    assert_round_trips(&Model::default());
}

#[test]
fn each_role_gets_its_share() {
    let whole = model(BOTH);
    let failover = decode(&encoded(&whole, Share::Failover)).unwrap();
    let expected = Model {
        ssl: None,
        virtual_server_groups: Vec::new(),
        virtual_servers: Vec::new(),
        needs_ipvs: true,
        ..whole.clone()
    };
    assert_eq!(failover, expected);
    let balancer = decode(&encoded(&whole, Share::Balancer)).unwrap();
    let expected = Model { scripts: Vec::new(), vrrp: Vec::new(), ..whole.clone() };
    assert_eq!(balancer, expected);
}

#[test]
fn host_snapshot_is_encoded_with_keys_only_for_failover() {
    let mut whole = model(BOTH);
    let before = [Share::Failover, Share::Balancer].map(|share| encoded(&whole, share));
    let key = Secret::new(*b"0123456789abcdef0123456789abcdef");
    whole.outside.users.insert("nobody".into(), None);
    whole.outside.keys.insert("/etc/key".into(), Ok(key.clone()));
    let [failover, balancer] = [Share::Failover, Share::Balancer].map(|s| encoded(&whole, s));
    let outside = decode(&failover).unwrap().outside;
    assert_eq!(outside.key("/etc/key".as_ref()), Ok(&key));
    assert_eq!(outside, whole.outside);
    assert!(!format!("{outside:?}").contains("48, 49"), "{outside:?}");
    assert!(!balancer.windows(32).any(|bytes| bytes == key.bytes()));
    assert_eq!(decode(&balancer).unwrap().outside.users, whole.outside.users);
    // Replacing the snapshot in an existing encoding gives the same bytes.
    for (share, (before, after)) in
        [(Share::Failover, (&before[0], failover)), (Share::Balancer, (&before[1], balancer))]
    {
        let mut updated = Vec::new();
        replace_host_data(before, &whole.outside, share, &mut updated).unwrap();
        assert_eq!(updated, after);
    }
}

#[test]
fn encoding_of_virtual_servers_ignores_source_positions() {
    let before = encoded(&model(BOTH), Share::Balancer);
    let moved = BOTH.replace("vrrp_script up", "\n# A comment.\nvrrp_script up");
    let after = encoded(&model(&moved), Share::Balancer);
    assert_eq!(before, after);

    let changed = encoded(&model(&BOTH.replace("weight 3", "weight 4")), Share::Balancer);
    let (before, changed) =
        (EncodedModel::open(&before).unwrap(), EncodedModel::open(&changed).unwrap());
    assert_eq!(before.head, changed.head);
    assert_ne!(before.virtual_servers[0], changed.virtual_servers[0]);
    assert_eq!(before.virtual_servers[1], changed.virtual_servers[1]);
    let weight = |passed: &EncodedModel<'_>| {
        passed.virtual_servers[0].decode().unwrap().real_servers[0].weight.unwrap()
    };
    assert_eq!((weight(&before), weight(&changed)), (3, 4));
}

#[test]
fn truncated_or_overlong_input_is_rejected() {
    let bytes = encoded(&model(BOTH), Share::Whole);
    for length in 0..bytes.len() {
        assert!(decode(&bytes[..length]).is_err(), "{length}");
    }
    let mut longer = bytes.clone();
    longer.push(0);
    let error = decode(&longer).unwrap_err().to_string();
    assert!(error.starts_with("the received configuration is invalid: "), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn corrupt_input_does_not_panic(
        position in any::<prop::sample::Index>(),
        garbage in prop::collection::vec(any::<u8>(), 1..20),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut bytes = encoded(&model(BOTH), Share::Whole);
        let at = position.index(bytes.len());
        for (byte, garbage) in bytes[at..].iter_mut().zip(&garbage) {
            *byte = *garbage;
        }
        // Any result is fine, as long as there is no panic.
        let _ = decode(&bytes);
        let _ = decode(&bytes[..cut.index(bytes.len())]);
        let _ = decode(&garbage);
    }
}

#[test]
fn unprivileged_roles_do_not_get_the_key_password() {
    let text = "SSL {\n password hunter2\n key /k\n certificate /c\n}\n\
        virtual_server 192.0.2.9 443 {\n protocol TCP\n real_server 192.0.2.3 443 {\n \
        SSL_GET {\n url {\n path /\n }\n }\n }\n}\n";
    let loaded = keepalived_conf::load_text(text, &Options::default());
    let model = lower(&loaded.tree, &BuiltinNames).model;
    for (share, has_it) in [(Share::Balancer, true), (Share::Redacted, false)] {
        let mut bytes = Vec::new();
        encode(&model, share, &mut bytes).unwrap();
        assert_eq!(bytes.windows(7).any(|it| it == b"hunter2"), has_it, "{share:?}");
    }
}
