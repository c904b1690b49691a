//! The header that another proxy sends before a client's data: nothing panics, a prefix of a header
//! never parses as a different header, and parsed addresses can be forwarded to the next proxy.

use proxy_admin::netscaler;
use proxy_admin::proxy_protocol::{ClientInfo, read, write_binary, write_text};

/// The magic number of the NetScaler header.
const MAGIC: u32 = 0x0101_0101;

pub fn run(data: &[u8]) {
    if let Ok(Some(header)) = netscaler::read(data, MAGIC) {
        assert!(header.length <= data.len());
        for end in [4, header.length / 2, header.length - 1] {
            assert_eq!(netscaler::read(&data[..end], MAGIC), Ok(None));
        }
    }
    let Ok(Some(header)) = read(data) else { return };
    assert!(header.length <= data.len());
    for end in [0, 1, 12, header.length / 2, header.length - 1] {
        assert_eq!(read(&data[..end.min(header.length - 1)]), Ok(None));
    }
    assert_eq!(read(&data[..header.length]).as_ref(), Ok(&Some(header.clone())));
    let info = ClientInfo {
        addresses: header.addresses,
        checksum: true,
        authority: header.authority.as_deref(),
        namespace: header.namespace.as_deref(),
        unique_id: header.unique_id.as_deref(),
        ..ClientInfo::default()
    };
    let again = |write: fn(&ClientInfo<'_>, &mut Vec<u8>)| {
        let mut out = Vec::new();
        write(&info, &mut out);
        let read = read(&out).expect("a written header parses").expect("a complete header");
        assert_eq!(read.length, out.len());
        read
    };
    assert_eq!(again(write_text).addresses, header.addresses);
    let binary = again(write_binary);
    assert_eq!(binary.addresses, header.addresses);
    if header.addresses.is_some() {
        assert_eq!((binary.unique_id, binary.namespace), (header.unique_id, header.namespace));
    }
}
