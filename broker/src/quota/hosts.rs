//! The addresses that a quota or a connection limit names.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};

use controller::acl::host_address;

/// Blocks for a host name. An address has the spellings of an ACL's host, and may be in brackets.
/// The system's resolver would read leading zeros as octal, and reject an unknown zone.
pub(crate) fn addresses_of(host: &str) -> io::Result<Vec<IpAddr>> {
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    match host_address(bare) {
        Some(address) => Ok(vec![address]),
        None => Ok((host, 0).to_socket_addrs()?.map(|it| it.ip().to_canonical()).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_names_the_address_of_a_client() {
        for (client, spellings) in [
            ("127.0.0.10", "127.0.0.010 ::ffff:127.0.0.10 [::ffff:7f00:a]"),
            ("::1", "[::1] 0:0:0:0:0:0:0:1 ::1%absent0"),
        ] {
            let client: IpAddr = client.parse().expect("an address");
            for host in spellings.split(' ') {
                assert_eq!(addresses_of(host).expect(host), [client], "{host}");
            }
        }
    }
}
