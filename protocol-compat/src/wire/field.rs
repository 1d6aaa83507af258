//! The encoding of each Rust type that can be a field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::reader::non_null;
use super::{Decoded, Encoded, Reader, Writer};
use crate::ids::{
    BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId,
    Timestamp, TopicId, Uuid,
};

/// A type with an encoding in Kafka's message format.
///
/// Sets are arrays. Tuples are anonymous structures, and maps are arrays of key-value structures.
pub trait Field: Sized {
    /// Reads a value; `field` names it in errors.
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self>;

    /// Writes the value.
    fn write(&self, writer: &mut Writer<'_>) -> Encoded;

    /// Reads an `Option<Self>`. The default is the encoding of structures: a presence byte first.
    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        (reader.i8(field)? >= 0).then(|| reader.get(field)).transpose()
    }

    /// Writes an `Option<Self>`.
    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.put::<i8>(if this.is_some() { &1 } else { &-1 })?;
        this.map_or(Ok(()), |this| this.write(writer))
    }
}

impl<T: Field> Field for Option<T> {
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
        T::read_nullable(reader, field)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Encoded {
        T::write_nullable(self.as_ref(), writer)
    }
}

impl<T: Field> Field for Arc<T> {
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
        reader.get(field).map(Self::new)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Encoded {
        T::write(self, writer)
    }

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        Ok(T::read_nullable(reader, field)?.map(Self::new))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        T::write_nullable(this.map(|this| &**this), writer)
    }
}

macro_rules! fixed_size {
    ($($type:ty),*: $from:ident, $to:ident) => {$(
        impl Field for $type {
            #[inline]
            fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
                reader.array(field).map(Self::$from)
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) -> Encoded {
                writer.out.extend_from_slice(&self.$to());
                Ok(())
            }
        }
    )*};
}

fixed_size!(i8, i16, u16, i32, i64, f64: from_be_bytes, to_be_bytes);
fixed_size!(Uuid: from_bytes, into_bytes);

impl Field for bool {
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
        Ok(reader.i8(field)? != 0)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Encoded {
        writer.put(&i8::from(*self))
    }
}

/// Ids encode `None` as a sentinel. Every value up to the sentinel is read as `None`.
macro_rules! ids {
    ($($type:ident),*: $sentinel:expr) => {$(
        impl Field for $type {
            fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
                reader.get(field).map(Self)
            }

            fn write(&self, writer: &mut Writer<'_>) -> Encoded {
                writer.put(&self.0)
            }

            fn read_nullable(
                reader: &mut Reader<'_>,
                field: &'static str,
            ) -> Decoded<Option<Self>> {
                Ok(Some(Self::read(reader, field)?).filter(|id| id.0 > $sentinel))
            }

            fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
                writer.put(&this.map_or(const { $sentinel }, |id| id.0))
            }
        }
    )*};
}

ids!(BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp: -1);
ids!(DirectoryId, TopicId: Uuid::nil());

macro_rules! tuple {
    ($($type:ident $index:tt),*) => {
        impl<$($type: Field),*> Field for ($($type,)*) {
            fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
                let this = ($($type::read(reader, field)?,)*);
                reader.no_tags(field)?;
                Ok(this)
            }

            fn write(&self, writer: &mut Writer<'_>) -> Encoded {
                $(writer.put(&self.$index)?;)*
                writer.tag_count(0);
                Ok(())
            }
        }
    };
}

tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);

/// `read` and `write` for a type whose length prefix can say null.
macro_rules! through_nullable {
    () => {
        fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Self> {
            non_null(field, Self::read_nullable(reader, field)?)
        }

        fn write(&self, writer: &mut Writer<'_>) -> Encoded {
            Self::write_nullable(Some(self), writer)
        }
    };
}

impl Field for StrBytes {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        reader.nullable_string(field)
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        let text = this.map(Self::as_str);
        if writer.flexible { writer.bytes(text.map(str::as_bytes)) } else { writer.string(text) }
    }
}

impl Field for String {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        Ok(reader.nullable_str(field)?.map(Self::from))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.stored_string(this.map(Self::as_str))
    }
}

impl Field for Arc<str> {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        // The default does not allocate, and the metadata of most committed offsets is empty.
        let text = reader.nullable_str(field)?;
        Ok(text.map(|text| if text.is_empty() { Self::default() } else { text.into() }))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.stored_string(this.map(|text| &**text))
    }
}

impl Field for Bytes {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        reader.nullable_bytes(field)
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.bytes(this.map(|bytes| &**bytes))
    }
}

impl<T: Field> Field for Vec<T> {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        let Some(count) = reader.nullable_count(field, 1)? else { return Ok(None) };
        // The vector grows with the elements read, so a false count allocates nothing.
        let mut elements = Self::new();
        for _ in 0..count {
            elements.push(reader.get(field)?);
        }
        Ok(Some(elements))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.count(this.map(Self::len))?;
        for element in this.map(Self::as_slice).unwrap_or_default() {
            writer.put(element)?;
        }
        Ok(())
    }
}

impl<T: Field + Ord> Field for BTreeSet<T> {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        Ok(Vec::read_nullable(reader, field)?.map(Self::from_iter))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.count(this.map(Self::len))?;
        this.into_iter().flatten().try_for_each(|element| writer.put(element))
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    through_nullable!();

    fn read_nullable(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<Self>> {
        Ok(Vec::read_nullable(reader, field)?.map(Self::from_iter))
    }

    fn write_nullable(this: Option<&Self>, writer: &mut Writer<'_>) -> Encoded {
        writer.count(this.map(Self::len))?;
        for (key, value) in this.into_iter().flatten() {
            writer.put(key)?;
            writer.put(value)?;
            writer.tag_count(0);
        }
        Ok(())
    }
}

/// Adapter for a nullable field where null means the same as empty.
pub mod null_as_default {
    use super::{Decoded, Encoded, Field, Reader, Writer};

    /// Reads null as the type's default.
    pub fn read<T: Field + Default>(reader: &mut Reader<'_>, field: &'static str) -> Decoded<T> {
        Ok(T::read_nullable(reader, field)?.unwrap_or_default())
    }

    /// Never writes null.
    pub fn write<T: Field>(value: &T, writer: &mut Writer<'_>) -> Encoded {
        T::write_nullable(Some(value), writer)
    }
}

/// Adapter for a non-nullable tagged field that is `None` when its tag is absent.
pub mod present {
    use super::{Decoded, Encoded, Field, Reader, Writer};

    /// Reads the value of a tag.
    pub fn read<T: Field>(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Option<T>> {
        reader.get(field).map(Some)
    }

    /// Writes the value of a tag.
    pub fn write<T: Field>(value: &Option<T>, writer: &mut Writer<'_>) -> Encoded {
        value.as_ref().map_or(Ok(()), |value| writer.put(value))
    }
}
