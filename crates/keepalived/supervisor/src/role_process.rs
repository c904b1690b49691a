//! The hidden command with which the supervisor starts this binary as a role.

use control::supervisor::FromRole;
use role::Inherited;

use crate::daemon::exit;
use crate::daemon::role_table::RoleKind;

/// Runs a role with the descriptors that the supervisor left open.
pub fn run<E: ToString>(name: &str, role: fn(Inherited) -> Result<(), E>) -> u8 {
    let kind = RoleKind::by_name(name).expect("the program names only roles of the table");
    let inherited = match Inherited::take() {
        Ok(all) => all,
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            return exit::FATAL;
        }
    };
    // Scripts search for the process by the name that the supervisor gave it, not by `exe`.
    if let Some(name) = std::env::args().next() {
        sys::process::set_name(&name);
    }
    sys::limits::remember();
    // Each interface and BFD session needs sockets, and service managers allow only 1,024 descriptors by default.
    let _ = sys::limits::raise_descriptors(u64::MAX);
    let options = &inherited.launch.options;
    crate::logs::start(&options.log, kind.ident, options.detail);
    sys::panics::end_the_process();
    let error_channel = inherited.channel.try_clone();
    let code = match role(inherited).map_err(|error| error.to_string()) {
        Ok(()) => exit::OK,
        Err(reason) => {
            log::error!("{reason}");
            // The supervisor decides whether a restart may help.
            let message = FromRole::Fatal { reason };
            if let (Ok(channel), Ok(bytes)) = (error_channel, serde_json::to_vec(&message)) {
                let _ = channel.send(&bytes, &[]);
            }
            exit::FATAL
        }
    };
    log::logger().flush();
    code
}
