//! The names of IPVS servers for display.

/// A server's name in the usual notation: `198.51.100.1:80` for `[198.51.100.1]:tcp:80`.
pub fn plain(name: &str) -> String {
    if let Some((server, of)) = name.split_once(" of ") {
        return format!("{} of {}", plain(server), plain(of));
    }
    let parts = name.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
    let Some((address, rest)) = parts else { return name.to_owned() };
    let port = rest.rsplit(':').next().unwrap_or(rest);
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_use_the_usual_notation() {
        for (name, text) in [
            ("[198.51.100.1]:tcp:80", "198.51.100.1:80"),
            ("[2001:db8::1]:udp:53", "[2001:db8::1]:53"),
            ("[farm]:tcp:80", "farm:80"),
            ("FWM 3", "FWM 3"),
            ("[10.0.0.2]:tcp:80 of FWM 3", "10.0.0.2:80 of FWM 3"),
            ("web.example.com:80", "web.example.com:80"),
        ] {
            assert_eq!(plain(name), text);
        }
    }
}
