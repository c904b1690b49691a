//! Encrypted private keys: `ssl-passphrase-cmd` and `ca-sign-pass`. A key is decrypted when it is loaded, so the
//! model has only plain keys.

use std::fmt;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use rustls::pki_types::PrivateKeyDer;
use x509::DecryptError;
use x509::pem::{self, Unusable};

use crate::model::Variables;

/// The line after a key that was encrypted. PEM readers ignore text between blocks.
const DECRYPTED: &str = "This key was encrypted.";
/// The longest passphrase that OpenSSL accepts, in bytes.
const MAX_LENGTH: u64 = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `ssl-passphrase-cmd`
#[derive(Clone, Debug)]
pub struct PassphraseCommand {
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
    /// The environment at the command's line.
    pub(crate) variables: Variables,
}

impl PassphraseCommand {
    /// The time limit while a configuration is loaded. It leaves time to prompt a person.
    pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(60);

    /// Runs the command for a key file, and returns its output.
    ///
    /// # Errors
    /// The command cannot start, fails, or exceeds `timeout`. The message never contains its output.
    pub fn run(&self, key: &Path, timeout: Duration) -> Result<Vec<u8>, String> {
        let mut command = Command::new(&self.program);
        command.arg(key).args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        command.env_clear().envs(self.variables.all(std::env::vars_os()));
        let mut child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
        match wait(&mut child, timeout) {
            Ok(Some(status)) if status.success() => {}
            Ok(Some(status)) => return Err(format!("failed with {status}")),
            Ok(None) => return Err(format!("did not end within {} s", timeout.as_secs())),
            Err(error) => return Err(format!("failed: {error}")),
        }
        // An agent that the command has started may keep the pipe open, so do not wait for its end.
        let pipe = child.stdout.take().ok_or("has no output")?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(|error| error.to_string())?;
        let mut output = Vec::new();
        let _ = pipe.take(MAX_LENGTH).read_to_end(&mut output);
        Ok(output)
    }
}

/// Waits for a child's exit. `None`: it was killed at the timeout.
fn wait(child: &mut Child, timeout: Duration) -> std::io::Result<Option<ExitStatus>> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    child.kill()?;
    child.wait().map(|_| None)
}

/// The passphrases that are known so far, and the command that provides more.
#[derive(Clone, Default)]
pub struct Passphrases {
    pub(crate) command: Option<PassphraseCommand>,
    known: Vec<Vec<u8>>,
}

impl Passphrases {
    /// Adds a passphrase to try on later keys.
    pub(crate) fn add(&mut self, passphrase: &[u8]) {
        if self.known.iter().all(|known| known != passphrase) {
            self.known.push(passphrase.to_vec());
        }
    }

    /// Decrypts the private key in the PEM text of the file `path`, if it is encrypted. `run` runs the command, and
    /// is called only if no known passphrase decrypts the key.
    ///
    /// # Errors
    /// A message that names the file and the cause.
    pub fn decrypt(
        &mut self,
        text: Vec<u8>,
        path: &Path,
        run: impl FnOnce(&PassphraseCommand) -> Result<Vec<u8>, String>,
    ) -> Result<Vec<u8>, String> {
        if pem::require_key(&text) != Err(Unusable::EncryptedKey) {
            return Ok(text);
        }
        let refusal = |cause: &str| {
            format!("the private key in '{}' is encrypted, and {cause}", path.display())
        };
        let attempt = |passphrase: &[u8]| match x509::decrypt_key(&text, passphrase) {
            Ok(key) => Some(Ok(with_plain_key(&text, &key))),
            Err(DecryptError::WrongPassphrase) => None,
            Err(DecryptError::Unsupported) => Some(Err(refusal(
                "only AES-CBC with PBKDF2 is supported; convert it with `openssl pkey -aes256`",
            ))),
        };
        if let Some(result) = self.known.iter().find_map(|known| attempt(known)) {
            return result;
        }
        let Some(command) = &self.command else {
            let cause = Unusable::EncryptedKey.describe(path);
            return Err(format!("{cause}, or provide its passphrase with ssl-passphrase-cmd"));
        };
        let output = run(command).map_err(|why| refusal(&format!("ssl-passphrase-cmd {why}")))?;
        // `echo` and `cat` end the passphrase with a newline.
        let first_line = output.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        for passphrase in [&output[..], first_line] {
            if let Some(result) = attempt(passphrase) {
                self.add(passphrase);
                return result;
            }
        }
        Err(refusal("the passphrase from ssl-passphrase-cmd is wrong"))
    }
}

impl fmt::Debug for Passphrases {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Passphrases(…)")
    }
}

/// Whether [`Passphrases::decrypt`] has decrypted the key in this PEM text.
#[must_use]
pub fn has_decrypted_key(pem: &[u8]) -> bool {
    pem.split(|&byte| byte == b'\n').any(|line| line == DECRYPTED.as_bytes())
}

/// The PEM text without its private keys.
#[must_use]
pub fn without_keys(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem);
    let mut kept = String::new();
    let mut inside = false;
    for line in text.lines() {
        inside |= line.starts_with("-----BEGIN") && line.ends_with("PRIVATE KEY-----");
        if !inside && line != DECRYPTED {
            kept.extend([line, "\n"]);
        }
        inside &= !line.starts_with("-----END");
    }
    kept.into_bytes()
}

fn with_plain_key(text: &[u8], key: &PrivateKeyDer<'_>) -> Vec<u8> {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let block = pem::encode(label, key.secret_der());
    [&without_keys(text), block.as_bytes(), DECRYPTED.as_bytes(), b"\n"].concat()
}
