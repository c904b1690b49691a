//! Password hashes that only the system's crypt(3) supports: bcrypt, yescrypt and others.

use std::ffi::{CStr, CString, c_char, c_void};
#[cfg(not(target_env = "musl"))]
use std::sync::OnceLock;

/// `char *crypt_r(const char *phrase, const char *setting, struct crypt_data *data)`
type CryptR = unsafe extern "C" fn(*const c_char, *const c_char, *mut c_void) -> *mut c_char;

/// An upper bound for the size of `struct crypt_data` in all versions of libxcrypt and glibc.
const DATA: usize = 256 << 10;

/// The C library's own function. A static program cannot load libraries.
#[cfg(target_env = "musl")]
fn function() -> Option<CryptR> {
    unsafe extern "C" {
        fn crypt_r(phrase: *const c_char, setting: *const c_char, data: *mut c_void)
        -> *mut c_char;
    }
    Some(crypt_r)
}

/// The function, unless this system lacks the library.
#[cfg(not(target_env = "musl"))]
fn function() -> Option<CryptR> {
    static FOUND: OnceLock<Option<CryptR>> = OnceLock::new();
    *FOUND.get_or_init(|| {
        // SAFETY: both names end with a NUL. The library has no initialisation that could disturb ours.
        let found = unsafe {
            let library = libc::dlopen(c"libcrypt.so.1".as_ptr(), libc::RTLD_NOW);
            if library.is_null() {
                return None;
            }
            libc::dlsym(library, c"crypt_r".as_ptr())
        };
        // SAFETY: this symbol has had this type since glibc 2.0, and the library stays loaded.
        (!found.is_null()).then(|| unsafe { std::mem::transmute::<*mut c_void, CryptR>(found) })
    })
}

/// Loads the library now, because it may be inaccessible after a chroot.
pub(crate) fn load() {
    let _ = function();
}

/// Hashes a password with the method and salt of the hash `setting`. `None`: the system does not support that method.
pub fn crypt(password: &[u8], setting: &str) -> Option<String> {
    let function = function()?;
    let (password, setting) = (CString::new(password).ok()?, CString::new(setting).ok()?);
    let mut data = vec![0_u64; DATA / 8];
    // SAFETY: both strings are NUL-terminated, and `data` is zeroed and large enough for any version.
    let hashed = unsafe { function(password.as_ptr(), setting.as_ptr(), data.as_mut_ptr().cast()) };
    if hashed.is_null() {
        return None;
    }
    // SAFETY: it points to a NUL-terminated string in `data`.
    let hashed = unsafe { CStr::from_ptr(hashed) }.to_str().ok()?;
    // `*0` and `*1` indicate a failure.
    (!hashed.starts_with('*')).then(|| hashed.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_library_supports_bcrypt() {
        // The library may not be installed.
        if function().is_some() {
            let hash = "$2y$04$abcdefghijklmnopqrstuuyvPXIbu7xe6/CED2DzX8z6Si09MlzlW";
            assert_eq!(crypt(b"pw", hash).as_deref(), Some(hash));
            assert_ne!(crypt(b"other", hash).as_deref(), Some(hash));
        }
        assert_eq!(crypt(b"pw", "$nothing$x"), None);
    }
}
