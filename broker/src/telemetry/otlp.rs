//! What clients push: `MetricsData` of OpenTelemetry's protocol, in protobuf. Numbers alone: gauges and sums, which is what Kafka's
//! clients have.
//!
//! Messages are slices that are walked through, and none becomes an object: two bytes of an empty message would be a hundred
//! then, and a push has room for millions of them.

use std::borrow::Cow;

/// Attributes of a value that are looked at.
const ATTRIBUTES_MAX: usize = 32;

/// The bytes are no such message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid OpenTelemetry metrics: {0}")]
pub(crate) struct Malformed(&'static str);

/// What a value means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Meaning {
    /// Goes up and down.
    Gauge,
    /// All since the client began.
    Total,
    /// What came since the last push.
    Delta,
}

/// A name and a value.
pub(crate) type Attribute<'a> = (&'a str, Cow<'a, str>);

/// One value of a metric.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Point<'a> {
    /// The metric, such as `org.apache.kafka.producer.connection.creation.total`.
    pub name: &'a str,
    /// What sets it apart from the metric's other values; those of the client first.
    pub attributes: Vec<Attribute<'a>>,
    /// What it means.
    pub meaning: Meaning,
    /// The number.
    pub value: f64,
}

enum Value<'a> {
    Number(u64),
    /// Eight bytes.
    Fixed(u64),
    Bytes(&'a [u8]),
    Short,
}

impl<'a> Value<'a> {
    fn bytes(self) -> Result<&'a [u8], Malformed> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Number(_) | Self::Fixed(_) | Self::Short => Err(Malformed("invalid field type")),
        }
    }

    fn text(self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Malformed("invalid UTF-8"))
    }

    fn number(&self) -> u64 {
        match self {
            Self::Number(number) | Self::Fixed(number) => *number,
            Self::Bytes(_) | Self::Short => 0,
        }
    }
}

/// The fields of a message, one after the other.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.0.split_first().ok_or(Malformed("truncated message"))?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed("varint is too long"))
    }

    fn take(&mut self, count: u64) -> Result<&'a [u8], Malformed> {
        let count = usize::try_from(count).ok();
        let taken = count.and_then(|count| self.0.split_at_checked(count));
        let (taken, rest) = taken.ok_or(Malformed("truncated message"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn field(&mut self) -> Result<(u64, Value<'a>), Malformed> {
        let key = self.varint()?;
        let value = match key & 7 {
            0 => Value::Number(self.varint()?),
            1 => {
                let bytes = self.take(8)?.first_chunk().copied().unwrap_or_default();
                Value::Fixed(u64::from_le_bytes(bytes))
            }
            2 => {
                let size = self.varint()?;
                Value::Bytes(self.take(size)?)
            }
            5 => {
                self.take(4)?;
                Value::Short
            }
            _ => return Err(Malformed("invalid wire type")),
        };
        Ok((key >> 3, value))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u64, Value<'a>), Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}

/// Calls `each` for the values that are there until it says `false`.
///
/// # Errors
/// The bytes are no such message; `each` may have been called.
pub(crate) fn read<'a>(
    payload: &'a [u8],
    mut each: impl FnMut(Point<'a>) -> bool,
) -> Result<(), Malformed> {
    for resource in messages(payload, 1) {
        let resource = resource?;
        let mut of_client = Vec::new();
        for described in messages(resource, 1) {
            attributes(described?, 1, &mut of_client)?;
        }
        for scope in messages(resource, 2) {
            for metric in messages(scope?, 2) {
                if !read_metric(metric?, &of_client, &mut each)? {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

/// The messages that a message has in one field.
fn messages(of: &[u8], number: u64) -> impl Iterator<Item = Result<&[u8], Malformed>> {
    Fields(of).filter_map(move |field| match field {
        Ok((found, value)) => (found == number).then(|| value.bytes()),
        Err(error) => Some(Err(error)),
    })
}

fn read_metric<'a>(
    metric: &'a [u8],
    of_client: &[Attribute<'a>],
    each: &mut impl FnMut(Point<'a>) -> bool,
) -> Result<bool, Malformed> {
    const GAUGE: u64 = 5;
    const SUM: u64 = 7;
    const DELTA: u64 = 1;
    let (mut name, mut data) = ("", None);
    for field in Fields(metric) {
        match field? {
            (1, value) => name = value.text()?,
            (kind @ (GAUGE | SUM), value) => data = Some((kind, value.bytes()?)),
            _ => {}
        }
    }
    let Some((kind, data)) = data else { return Ok(true) };
    let mut meaning = Meaning::Gauge;
    if kind == SUM {
        let (mut is_delta, mut only_grows) = (false, false);
        for field in Fields(data) {
            match field? {
                (2, value) => is_delta = value.number() == DELTA,
                (3, value) => only_grows = value.number() != 0,
                _ => {}
            }
        }
        meaning = match (is_delta, only_grows) {
            (true, _) => Meaning::Delta,
            (false, true) => Meaning::Total,
            (false, false) => Meaning::Gauge,
        };
    }
    for point in messages(data, 1) {
        let mut found = Point { name, attributes: of_client.to_vec(), meaning, value: f64::NAN };
        let point = point?;
        for field in Fields(point) {
            match field? {
                (4, value) => found.value = f64::from_bits(value.number()),
                (6, value) => found.value = value.number().cast_signed() as f64,
                _ => {}
            }
        }
        attributes(point, 7, &mut found.attributes)?;
        if !each(found) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn attributes<'a>(
    of: &'a [u8],
    number: u64,
    list: &mut Vec<Attribute<'a>>,
) -> Result<(), Malformed> {
    for pair in messages(of, number) {
        let (mut name, mut text) = ("", Cow::Borrowed(""));
        for field in Fields(pair?) {
            match field? {
                (1, value) => name = value.text()?,
                (2, value) => {
                    for field in Fields(value.bytes()?) {
                        text = match field? {
                            (1, value) => Cow::Borrowed(value.text()?),
                            (2, value) => (value.number() != 0).to_string().into(),
                            (3, value) => value.number().cast_signed().to_string().into(),
                            (4, value) => f64::from_bits(value.number()).to_string().into(),
                            _ => continue,
                        };
                    }
                }
                _ => {}
            }
        }
        if list.len() < ATTRIBUTES_MAX {
            list.push((name, text));
        }
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A field of a message or of text.
    pub(in crate::telemetry) fn field(number: u8, of: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2];
        let mut size = of.len();
        while size > 0x7f {
            out.push(u8::try_from(size & 0x7f).expect("seven bits") | 0x80);
            size >>= 7;
        }
        out.push(u8::try_from(size).expect("seven bits"));
        out.extend_from_slice(of);
        out
    }

    fn pair(name: &str, value: &str) -> Vec<u8> {
        [field(1, name.as_bytes()), field(2, &field(1, value.as_bytes()))].concat()
    }

    /// A metric of one value. `kind` is 5 for a gauge, 7 for a sum; what follows the value are the sum's other fields.
    pub(in crate::telemetry) fn metric(name: &str, kind: u8, value: f64, rest: &[u8]) -> Vec<u8> {
        let mut point = field(7, &pair("node.id", "1"));
        point.push(4 << 3 | 1);
        point.extend(value.to_le_bytes());
        let data = [field(1, &point), rest.to_vec()].concat();
        // The name last: fields have no order.
        [field(kind, &data), field(1, name.as_bytes())].concat()
    }

    /// What a client of one group pushes.
    pub(in crate::telemetry) fn pushed(metrics: &[Vec<u8>]) -> Vec<u8> {
        let scope: Vec<u8> = metrics.iter().flat_map(|metric| field(2, metric)).collect();
        let resource = field(1, &field(1, &pair("group_id", "g")));
        field(1, &[field(2, &scope), resource].concat())
    }

    /// A sum's fields: cumulative or delta, only growing.
    pub(in crate::telemetry) const TOTAL: [u8; 4] = [2 << 3, 2, 3 << 3, 1];
    pub(in crate::telemetry) const DELTA: [u8; 4] = [2 << 3, 1, 3 << 3, 1];

    #[test]
    fn values_have_their_names_and_attributes() {
        let payload = pushed(&[
            metric("a.rate", 5, 2.5, &[]),
            metric("b.total", 7, 7.0, &TOTAL),
            metric("b.total", 7, 8.0, &DELTA),
            metric("a.histogram", 9, 1.0, &[]),
        ]);
        let mut found = Vec::new();
        let read = read(&payload, |point| {
            let names = point.attributes.iter().map(|(name, value)| format!("{name}={value}"));
            let names: Vec<_> = names.collect();
            found.push((point.name, names.join(" "), point.meaning, point.value));
            true
        });
        assert_eq!(read, Ok(()));
        let both = || "group_id=g node.id=1".to_owned();
        assert_eq!(
            found,
            [
                ("a.rate", both(), Meaning::Gauge, 2.5),
                ("b.total", both(), Meaning::Total, 7.0),
                ("b.total", both(), Meaning::Delta, 8.0),
            ]
        );
    }

    #[test]
    fn damaged_bytes_are_an_error() {
        let payload = pushed(&[metric("a.rate", 5, 2.5, &[])]);
        for end in 1..payload.len() {
            assert!(read(&payload[..end], |_| true).is_err(), "{end}");
        }
        assert!(read(&[0xff; 20], |_| true).is_err());
        assert_eq!(read(&[], |_| true), Ok(()));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200), at in 0..60_usize) {
            let mut payload = pushed(&[metric("a", 7, 1.0, &TOTAL)]);
            let at = at.min(payload.len());
            payload.splice(at..at, bytes);
            let _ = read(&payload, |_| true);
        }
    }
}
