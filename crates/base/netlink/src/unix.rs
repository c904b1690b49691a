//! Lists the listening Unix sockets of this network namespace (`sock_diag`, as `ss -xl` does). It needs no privileges.

use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use nix::libc;
use nix::sys::socket::SockProtocol;

use crate::codec::{NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR};
use crate::command_socket::{CommandSocket, result_of};
use crate::{KernelError, ReceiveBuffer};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const LISTEN_STATE: u32 = 1 << 10;
const UDIAG_SHOW_NAME: u32 = 1;
const UNIX_DIAG_NAME: u16 = 0;
/// The length of `struct unix_diag_msg`.
const MESSAGE_LENGTH: usize = 16;

/// The paths to which the sockets were bound. A file may have been renamed since. An abstract name gives an empty path.
///
/// # Errors
/// The kernel lacks `unix_diag`.
pub fn listeners() -> Result<Vec<PathBuf>, KernelError> {
    let mut socket = CommandSocket::open(SockProtocol::NetlinkSockDiag, ReceiveBuffer::default())?;
    let seq = socket.next_seq();
    let writer = &mut socket.writer;
    writer.begin(SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST | NLM_F_DUMP, seq);
    // `struct unix_diag_req`: family, states, inode, attributes, cookie.
    writer.put(&[libc::AF_UNIX as u8, 0, 0, 0]);
    [LISTEN_STATE, 0, UDIAG_SHOW_NAME, 0, 0].into_iter().for_each(|it| writer.put_u32(it));
    writer.end();
    let mut paths = Vec::new();
    socket.exchange(true, |message, _| {
        if matches!(message.kind, NLMSG_DONE | NLMSG_ERROR) {
            return result_of(message).map(ControlFlow::Break);
        }
        let mut attributes = message.split(MESSAGE_LENGTH).into_iter().flat_map(|it| it.1);
        let name = attributes.find(|it| it.kind == UNIX_DIAG_NAME);
        let path = name.and_then(|it| it.data.split(|byte| *byte == 0).next());
        paths.extend(path.map(|it| OsStr::from_bytes(it).into()));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(paths)
}
