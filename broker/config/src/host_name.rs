//! The machine's name, which a listener without a host advertises.

use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use dns_lookup::{AddrInfoHints, getaddrinfo};

/// Outlasts one silent name server. More of them must not keep a node from starting.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// The name that the kernel has, which often lacks the domain.
#[must_use]
pub fn short() -> String {
    let name = dns_lookup::get_hostname().ok().filter(|name| !name.is_empty());
    name.unwrap_or_else(|| "localhost".to_owned())
}

/// The fully qualified name, as `hostname -f` prints it. The first call may block on a lookup.
pub(crate) fn canonical() -> String {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let (name, (sender, receiver)) = (short(), mpsc::sync_channel(1));
        let asked = name.clone();

        // Without a thread, the sender is dropped and the short name stays.
        drop(protocol_compat::threads::spawn("host-name", None, move || {
            drop(sender.send(look_up(&asked)))
        }));
        let found = receiver.recv_timeout(LOOKUP_TIMEOUT).ok().flatten();
        found.filter(|found| qualifies(found, &name)).unwrap_or(name)
    });
    NAME.clone()
}

fn look_up(name: &str) -> Option<String> {
    let hints = AddrInfoHints { flags: libc::AI_CANONNAME, ..AddrInfoHints::default() };
    getaddrinfo(Some(name), None, Some(hints)).ok()?.find_map(|found| found.ok()?.canonname)
}

/// Whether `found` is `name` in a domain. Many hosts files map the machine's name to `localhost`
/// or into `localdomain`, which other machines cannot use.
fn qualifies(found: &str, name: &str) -> bool {
    let (found, prefix) = (found.to_ascii_lowercase(), name.to_ascii_lowercase() + ".");
    found.strip_prefix(&prefix).is_some_and(|domain| !matches!(domain, "" | "localdomain"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_name_in_a_real_domain_replaces_the_short_name() {
        assert!(qualifies("pod-0.brokers.test", "POD-0"));
        for found in ["localhost", "pod-0", "pod-0.", "pod-0.localdomain", "pod-01.brokers.test"] {
            assert!(!qualifies(found, "pod-0"), "{found}");
        }
    }
}
