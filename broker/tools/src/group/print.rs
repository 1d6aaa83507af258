//! Groups as text for people and as JSON for programs.

use kelda_client::admin::{Group, Lag, Lags, Listed, Place};
use kelda_client::escape;
use serde_json::{Value, json};

use super::super::say;

/// Prints rows with their columns aligned; nothing for no rows.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) {
    table_lines(head, rows).iter().for_each(|line| say!("{line}"));
}

/// The lines of [`table`], with control characters escaped.
pub(crate) fn table_lines(head: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let cell = |text: &String| escape::line(text).replace('\t', r"\t");
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header(head);
    table.add_rows(rows.iter().map(|row| row.iter().map(cell)));
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

fn or_dash(value: Option<i64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub(super) fn list(groups: &[Listed], json: bool) {
    if json {
        let groups = groups.iter().map(|group| {
            json!({
                "group": group.id,
                "type": group.kind,
                "state": group.state,
                "protocol_type": group.protocol_type,
            })
        });
        say!("{}", groups.collect::<Value>());
        return;
    }
    let rows = groups.iter().map(|group| {
        let kind = if group.protocol_type.is_empty() { "-" } else { &group.protocol_type };
        vec![group.id.clone(), group.state.clone(), group.kind.clone(), kind.to_owned()]
    });
    table(&["GROUP", "STATE", "TYPE", "PROTOCOL"], &rows.collect::<Vec<_>>());
}

fn lag_object(((topic, partition), lag): (&Place, &Lag)) -> Value {
    json!({
        "topic": topic,
        "partition": partition,
        "committed": lag.committed,
        "start": lag.start,
        "end": lag.end,
        "lag": lag.records(),
        "lag_min": lag.records_min(),
        "lost": lag.lost(),
    })
}

pub(super) fn describe(groups: &[(Group, Lags)], json: bool) {
    if json {
        let groups = groups.iter().map(|(group, lags)| {
            let members = group.members.iter().map(|member| {
                json!({
                    "member": member.id,
                    "instance": member.instance,
                    "client": member.client,
                    "host": member.host,
                    "partitions": member.partitions,
                })
            });
            json!({
                "group": group.id,
                "type": group.kind,
                "state": group.state,
                "protocol": group.protocol,
                "coordinator": group.coordinator,
                "members": members.collect::<Value>(),
                "offsets": lags.iter().map(lag_object).collect::<Value>(),
            })
        });
        say!("{}", groups.collect::<Value>());
        return;
    }
    for (group, lags) in groups {
        let protocol = if group.protocol.is_empty() { "-" } else { &group.protocol };
        say!(
            "{}  {}  {}  assignor {protocol}  members {}  coordinator {}",
            group.id,
            group.state,
            group.kind,
            group.members.len(),
            group.coordinator,
        );
        // A row for each member that reads a partition: in share groups there may be several.
        let rows = lags.iter().flat_map(|(place, lag)| {
            let owners = group.members.iter().filter(|member| member.partitions.contains(place));
            let mut owners: Vec<_> =
                owners.map(|member| vec![member.id.clone(), member.host.clone()]).collect();
            if owners.is_empty() {
                owners.push(vec!["-".to_owned(), "-".to_owned()]);
            }
            owners.into_iter().map(|owner| [row(place, lag), owner].concat())
        });
        let head = ["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "LOST", "MEMBER", "HOST"];
        table(&head, &rows.collect::<Vec<_>>());
        let idle = group.members.iter().filter(|member| member.partitions.is_empty());
        for member in idle {
            say!("no partitions: {} of {} at {}", member.id, member.client, member.host);
        }
    }
}

fn at_most(lag: &Lag) -> &'static str {
    if lag.is_upper_bound() { "<=" } else { "" }
}

fn row((topic, partition): &Place, lag: &Lag) -> Vec<String> {
    vec![
        topic.clone(),
        partition.to_string(),
        or_dash(lag.committed),
        or_dash(lag.end),
        format!("{}{}", at_most(lag), or_dash(lag.records())),
        lag.lost().to_string(),
    ]
}

pub(super) fn lag(groups: &[(String, Lags)], json: bool) {
    if json {
        let groups = groups.iter().map(|(id, lags)| {
            let partitions = lags.iter().map(|(place, lag)| {
                let mut object = lag_object((place, lag));
                object["lag_seconds"] = json!(lag.seconds);
                object
            });
            json!({
                "group": id,
                "lag": lags.records(),
                "lag_min": lags.records_min(),
                "is_complete": lags.is_whole(),
                "lag_seconds": lags.values().map(|lag| lag.seconds).reduce(|a, b| Some(a?.max(b?))).flatten(),
                "lost": lags.values().map(Lag::lost).sum::<i64>(),
                "partitions": partitions.collect::<Value>(),
            })
        });
        say!("{}", groups.collect::<Value>());
        return;
    }
    let rows = groups.iter().flat_map(|(id, lags)| lags.iter().map(move |lag| (id, lag)));
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_key(|(_, (_, lag))| std::cmp::Reverse((lag.lost(), lag.records())));
    let rows = rows.into_iter().map(|(id, (place, lag))| {
        let seconds = lag.seconds.map(|seconds| format!("{}{seconds:.1}", at_most(lag)));
        let seconds = seconds.unwrap_or_else(|| "-".to_owned());
        [vec![id.clone()], row(place, lag), vec![seconds]].concat()
    });
    let head = ["GROUP", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "LOST", "SECONDS"];
    table(&head, &rows.collect::<Vec<_>>());
}
