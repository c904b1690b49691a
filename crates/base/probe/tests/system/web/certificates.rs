//! Creates test certificates with openssl.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A directory with a CA (`ca.pem`) and the certificates that it has signed.
pub(crate) struct Certificates {
    directory: PathBuf,
    /// Removes the directory on drop, if this process created it.
    _guard: Option<tempfile::TempDir>,
}

impl Certificates {
    /// Creates `good` and `expired`, both for www.example.com and 127.0.0.1, and `client`.
    pub(crate) fn new() -> Self {
        let guard = tempfile::tempdir().expect("create directory");
        let this = Self { directory: guard.path().to_owned(), _guard: Some(guard) };
        this.create_ca("ca");
        this.create_ca("other-ca");
        let names = "subjectAltName=DNS:www.example.com,IP:127.0.0.1";
        this.signed("good", "30", names);
        this.signed("expired", "-1", names);
        this.signed("client", "30", "extendedKeyUsage=clientAuth");
        this
    }

    /// Uses the certificates that another process has created.
    pub(crate) fn at(directory: PathBuf) -> Self {
        Self { directory, _guard: None }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn create_ca(&self, name: &str) {
        let (key, certificate) = (format!("{name}.key"), format!("{name}.pem"));
        let subject = format!("/CN=Test {name}");
        self.openssl(&[
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-keyout",
            &key,
            "-out",
            &certificate,
            "-days",
            "30",
            "-subj",
            &subject,
        ]);
    }

    fn signed(&self, name: &str, days: &str, extension: &str) {
        self.signed_by("ca", name, days, extension);
    }

    pub(crate) fn signed_by(&self, issuer: &str, name: &str, days: &str, extension: &str) {
        let file = |end: &str| format!("{name}.{end}");
        std::fs::write(self.file(&file("ext")), format!("{extension}\n")).expect("write file");
        self.openssl(&[
            "req",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-keyout",
            &file("key"),
            "-out",
            &file("csr"),
            "-subj",
            "/CN=www.example.com",
        ]);
        self.openssl(&[
            "x509",
            "-req",
            "-in",
            &file("csr"),
            "-CA",
            &format!("{issuer}.pem"),
            "-CAkey",
            &format!("{issuer}.key"),
            "-CAcreateserial",
            "-days",
            days,
            "-extfile",
            &file("ext"),
            "-out",
            &file("pem"),
        ]);
    }

    /// Writes a copy of a key, encrypted with a password.
    pub(crate) fn encrypt(&self, key: &str, out: &str) {
        self.openssl(&["pkey", "-in", key, "-aes256", "-passout", "pass:secret", "-out", out]);
    }

    /// Replaces `good` with a self-signed certificate that has a key of another type.
    pub(crate) fn good_with_key(&self, kind: &str) {
        let args = format!(
            "req -x509 -newkey {kind} -nodes -keyout good.key -out good.pem -subj /CN=good"
        );
        self.openssl(&args.split(' ').collect::<Vec<_>>());
    }

    fn openssl(&self, args: &[&str]) {
        run(&self.directory, "openssl", args);
    }
}

fn run(directory: &Path, program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).current_dir(directory).output();
    let output = output.unwrap_or_else(|error| {
        panic!("{program} is missing ({error}): `tools/deps test` installs it")
    });
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
