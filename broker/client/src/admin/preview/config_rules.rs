//! The risks of config changes, apart from the records that they delete.

/// The configs of a broker with these words decide who can connect.
const CONNECTION_WORDS: [&str; 5] = ["listener", "ssl.", "sasl.", "max.connection", "principal."];

pub(super) const KEEPS_NOTHING: &str = "A retention of 0 keeps nothing: the brokers delete new records \
    at each check, also before a consumer has read them.";

/// A retention as a number that can be compared. A negative one is no limit.
pub(super) fn limit(value: Option<&str>) -> Option<i64> {
    value?.trim().parse().ok().map(|it| if it < 0 { i64::MAX } else { it })
}

pub(super) fn keeps_nothing(name: &str, value: Option<&str>) -> bool {
    ["retention.ms", "retention.bytes"].contains(&name)
        && value.is_some_and(|it| it.trim().parse() == Ok(0_i64))
}

/// The risk of a change from `old` to `new`. A broker's default has the name of its topic config.
pub(super) fn caution(name: &str, old: Option<&str>, new: Option<&str>) -> Option<&'static str> {
    if old == new {
        return None;
    }
    let number = |value: Option<&str>| value?.trim().parse::<i64>().ok();
    let is_lower = number(new).is_some_and(|new| number(old).is_none_or(|old| new < old));
    let is = |word: &str| new.is_some_and(|it| it.trim().eq_ignore_ascii_case(word));
    Some(match name {
        "retention.ms" | "retention.bytes" if old.is_some() && limit(new) > limit(old) => {
            "Records stay longer, and need more disk space."
        }
        _ if keeps_nothing(name, new) => KEEPS_NOTHING,
        "cleanup.policy" if !new?.contains("delete") && !new?.contains("compact") => {
            "No record is removed any more, so the disks can fill."
        }
        "max.message.bytes" | "max.decompressed.message.bytes" if is_lower => {
            "The brokers reject a batch that is larger, and its producer fails."
        }
        "message.timestamp.before.max.ms" | "message.timestamp.after.max.ms" if is_lower => {
            "The brokers reject a record whose timestamp differs more from their clock."
        }
        "min.insync.replicas" if is_lower => {
            "Fewer replicas must store a record before it is acknowledged."
        }
        "min.insync.replicas" => {
            "A partition with fewer in-sync replicas rejects writes with `acks=all`."
        }
        "unclean.leader.election.enable" if is("true") => {
            "A replica outside the ISR may become the leader, which loses committed records."
        }
        "kelda.durability" if is("page-cache") => {
            "A power loss on all replicas can lose acknowledged records."
        }
        "delete.retention.ms" if is_lower => {
            "Compaction removes tombstones sooner, so a slow consumer can miss the deletion of a key."
        }
        "min.compaction.lag.ms" | "max.compaction.lag.ms" if is_lower => {
            "Compaction removes the earlier records of a key sooner."
        }
        "remote.log.copy.disable" if is("true") => {
            "New records are no longer copied to the bucket."
        }
        "remote.log.delete.on.disable" if is("true") => {
            "Turning off `remote.storage.enable` then deletes the records in the bucket."
        }
        _ if name.ends_with("schema.validation") && is("true") => {
            "The brokers reject a record without a valid schema id."
        }
        _ if CONNECTION_WORDS.iter().any(|word| name.contains(word)) => {
            "A wrong value can lock out clients, other brokers and you."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caution_depends_on_the_direction_of_the_change() {
        for (name, old, new, expected) in [
            ("retention.ms", "10", "0", Some("keeps nothing")),
            ("retention.ms", "10", "-1", Some("stay longer")),
            ("retention.ms", "-1", "10", None),
            ("max.message.bytes", "1048588", "10", Some("reject a batch")),
            ("max.message.bytes", "1048588", "2000000", None),
            ("min.insync.replicas", "2", "1", Some("Fewer replicas")),
            ("min.insync.replicas", "2", "3", Some("rejects writes")),
            ("min.insync.replicas", "2", "2", None),
            ("unclean.leader.election.enable", "false", "TRUE", Some("loses committed")),
            ("unclean.leader.election.enable", "true", "false", None),
            ("max.connections.per.ip", "100", "1", Some("lock out")),
            ("compression.type", "producer", "zstd", None),
        ] {
            let found = caution(name, Some(old), Some(new));
            assert_eq!(found.is_some(), expected.is_some(), "{name}={new}: {found:?}");
            assert!(
                found.zip(expected).is_none_or(|(text, part)| text.contains(part)),
                "{found:?}"
            );
        }
    }
}
