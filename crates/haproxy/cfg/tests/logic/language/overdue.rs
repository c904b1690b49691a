//! The period in which the renewal of a certificate is overdue.

use super::*;

const SIX_DAYS: &str = "-----BEGIN CERTIFICATE-----
MIIBLDCB36ADAgECAhQDGW2jQYdEQEpp2qmfuWiaBSqgwjAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAeFw0yNjEyMzAwNDI4NDhaFw0yNzAxMDUwNDI4NDhaMAwxCjAIBgNV
BAMMAWEwKjAFBgMrZXADIQA34eKTi1yzSgEOQ892WkxAI0J6F1DvrXdQyBJivpUx
jqNTMFEwHQYDVR0OBBYEFOfe/mNcA1TNBVzRQvV5jc/dwnTPMB8GA1UdIwQYMBaA
FOfe/mNcA1TNBVzRQvV5jc/dwnTPMA8GA1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EA
i1b63TXZVIvMNnzCjPpmnEGRkUcZLzUOTE7lPNn9OffmYSwAig0fJLmK6h5913MG
uuy4L3+rBu0kcFTcw/PaDQ==
-----END CERTIFICATE-----";

const NINETY_DAYS: &str = "-----BEGIN CERTIFICATE-----
MIIBLDCB36ADAgECAhRLMM47ACKq8qFY1D8F7DxXnrBE6jAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAeFw0yNjEyMzAwNDI4NDhaFw0yNzAzMzAwNDI4NDhaMAwxCjAIBgNV
BAMMAWEwKjAFBgMrZXADIQB/r4pvwyrV6mmwMLEoVY4ueQtqKxPjpw6iRA2VY0c1
1qNTMFEwHQYDVR0OBBYEFMdmHb79XEI+oWyfd+MtnYq5tCgKMB8GA1UdIwQYMBaA
FMdmHb79XEI+oWyfd+MtnYq5tCgKMA8GA1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EA
MqrcQj7EorHwD3iM86h9x18ScW0fpsAM7uYZuTMbai1xw4DUYkdZg5ZkiQYKWLwT
Kg72T7HvZtSHHM9mjHT7Dg==
-----END CERTIFICATE-----";

#[test]
fn no_certificate_is_overdue_before_its_usual_renewal() {
    let hours = |pem: &str, options: &str| {
        let text = format!(
            "acme LE\n directory https://ca.example/dir\nfrontend f\n mode http\n bind :443 ssl crt /a {options}\n"
        );
        let pem = format!("{pem}\n-----BEGIN PRIVATE KEY-----\n");
        let files = Memory::new().with("/cfg", text).with("/a", pem);
        let config = load(&["/cfg".into()], &Options::default(), &files).config.unwrap();
        let tls = config.proxies[0].binds[0].tls.as_ref().unwrap();
        let time = tls.certificates[0].overdue_period(&config).unwrap();
        (time.end - time.start) / 3600
    };
    assert_eq!([SIX_DAYS, NINETY_DAYS].map(|pem| hours(pem, "")), [36, 14 * 24]);
    // ACME renews these certificates at least 36 and 360 hours before they expire.
    assert_eq!(
        [SIX_DAYS, NINETY_DAYS].map(|pem| hours(pem, "acme LE domains a.example")),
        [18, 270]
    );
    // The same applies if another line configures ACME for the file.
    assert_eq!(hours(NINETY_DAYS, "\n bind :444 ssl crt /a acme LE domains a.example"), 270);
}
