//! `meta.properties`: whose a log directory is.

use std::collections::BTreeMap;

use protocol_compat::ids::{BrokerId, DirectoryId};

use super::{FormatError, properties};

/// Identity of a log directory, version 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetaProperties {
    /// `cluster.id`.
    pub cluster_id: String,
    /// `node.id`.
    pub node_id: BrokerId,
    /// `directory.id`; absent in directories of Kafka before 3.7.
    pub directory_id: Option<DirectoryId>,
}

impl MetaProperties {
    /// The file.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut out = format!("#\n#\ncluster.id={}\n", escape(&self.cluster_id));
        if let Some(id) = self.directory_id {
            out.push_str(&format!("directory.id={id}\n"));
        }
        out.push_str(&format!("node.id={}\nversion=1\n", self.node_id));
        out
    }

    /// Reads a file.
    ///
    /// # Errors
    /// Version 0 (of the ZooKeeper era) or another, or a field that is absent or malformed.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let entries = properties::parse(bytes).map_err(|bad| {
            FormatError::new(format!("malformed \\u escape on line {}", bad.line))
        })?;
        let properties: BTreeMap<_, _> =
            entries.iter().map(|entry| (&*entry.name, entry.value.trim())).collect();
        let get = |name: &str| {
            properties.get(name).copied().ok_or_else(|| FormatError::new(format!("no `{name}`")))
        };
        match get("version")? {
            "1" => {}
            "0" => {
                return Err(FormatError::new(
                    "version 0, of the ZooKeeper era: migrate it with Apache Kafka 3.9 first",
                ));
            }
            other => return Err(FormatError::new(format!("version `{other}`"))),
        }
        let node_id = get("node.id")?;
        let node_id = node_id
            .parse()
            .ok()
            .filter(|id| *id >= 0)
            .ok_or_else(|| FormatError::new(format!("node.id `{node_id}`")))?;
        let directory_id = match properties.get("directory.id") {
            Some(id) => Some(
                id.parse().map_err(|error| FormatError::new(format!("directory.id: {error}")))?,
            ),
            None => None,
        };
        let cluster_id = get("cluster.id")?.to_owned();
        // Any byte is valid ISO-8859-1, so damage would otherwise read as another cluster's id.
        if !cluster_id.is_ascii() && str::from_utf8(bytes).is_err() {
            return Err(FormatError::new("cluster.id is not UTF-8"));
        }
        Ok(Self { cluster_id, node_id: BrokerId(node_id), directory_id })
    }
}

fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '\\' | '=' | ':' | '#' | '!') {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_kafka_is_read_and_written_alike() {
        let text = b"#\n#Tue Dec 01 12:00:00 UTC 2026\nnode.id=1\n\
            directory.id=5L6g3nShT-eMCtK--X86sw\nversion=1\ncluster.id=4L6g3nShT-eMCtK--X86sw\n";
        let meta = MetaProperties::parse(text).expect("valid");
        assert_eq!(meta.cluster_id, "4L6g3nShT-eMCtK--X86sw");
        assert_eq!(meta.node_id, BrokerId(1));
        assert_eq!(MetaProperties::parse(meta.encode().as_bytes()), Ok(meta));
    }

    #[test]
    fn odd_cluster_ids_survive() {
        let meta = MetaProperties {
            cluster_id: "a=b:c\\d#e".into(),
            node_id: BrokerId(0),
            directory_id: None,
        };
        assert_eq!(MetaProperties::parse(meta.encode().as_bytes()), Ok(meta));
    }

    #[test]
    fn what_is_missing_or_wrong_is_named() {
        for (text, named) in [
            ("version=0\nbroker.id=1\n", "ZooKeeper"),
            ("version=1\ncluster.id=x\n", "node.id"),
            ("version=1\nnode.id=1\n", "cluster.id"),
            ("version=1\nnode.id=-1\ncluster.id=x\n", "node.id"),
            ("version=1\nnode.id=1\ncluster.id=x\ndirectory.id=zz\n", "directory.id"),
            ("", "version"),
        ] {
            let error = MetaProperties::parse(text.as_bytes()).expect_err(text);
            assert!(error.0.contains(named), "{error}");
        }
    }

    #[test]
    fn a_file_saved_by_an_editor_is_read() {
        let text = "\u{feff}version = 1 \r\nnode.id 7\r\ncluster.id=x\r\n";
        let utf16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), &utf16, b"#M\xe4rz\nversion=1\nnode.id=7\ncluster.id=x"] {
            let meta = MetaProperties::parse(file).expect("valid");
            assert_eq!((meta.node_id, &*meta.cluster_id), (BrokerId(7), "x"));
        }
        assert!(MetaProperties::parse(b"version=1\nnode.id=7\ncluster.id=\xf8\xf9").is_err());
    }
}
