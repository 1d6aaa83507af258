//! The macros that declare messages and records by their fields.

/// Defines structs and their encoding. Fields are listed in wire order, each in the form
/// `[(versions)] @tag name: Type as adapter = default`, where only the name and type are required.
///
/// - `versions` is the range of versions that have the field.
/// - `@tag` makes it a tagged field, which is omitted when it equals its default.
///   `@tag(always)` is never omitted. The tag is a literal or the name of a `u32` constant.
/// - `adapter` is a module whose `read` and `write` functions replace those of
///   [`Field`](crate::wire::Field).
/// - `default` is the value of an absent field, and the field's value in [`Default`].
///
/// ```text
/// structures! {
///     pub struct Partition {
///         index: i32,
///         [(2..)] leader_epoch: i32 = -1,
///         [(3..)] @0 directories: Vec<Uuid> as null_as_default,
///     }
/// }
/// ```
#[macro_export]
macro_rules! structures {
    ($($(#[$meta:meta])* $vis:vis struct $name:ident {$(
        $(#[$doc:meta])* $([$versions:expr])? $(@$tag:tt $(($always:ident))?)?
        $field:ident: $type:ty $(as $adapter:ident)? $(= $default:expr)?,
    )*})*) => {$(
        $(#[$meta])*
        #[derive(Clone, PartialEq, Debug)]
        #[allow(missing_docs, reason = "named as Kafka's fields")]
        $vis struct $name {
            $($(#[$doc])* $vis $field: $type,)*
        }

        // `for<'a>` defers the bounds, so a struct with a float compiles and is not `Eq`.
        impl Eq for $name where $(for<'a> $type: Eq,)* {}

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::layout!(@default $type $(, $default)?),)* }
            }
        }

        $crate::layout! {
            $name {$(
                $([$versions])? $(@$tag $(($always))?)?
                $field: $type $(as $adapter)? $(= $default)?,
            )*}
        }
    )*};
}

/// Declares the encoding of structs that are defined elsewhere, with the field syntax of
/// [`structures!`].
#[macro_export]
macro_rules! layout {
    ($($name:ident {$(
        $([$versions:expr])? $(@$tag:tt $(($always:ident))?)?
        $field:ident: $type:ty $(as $adapter:ident)? $(= $default:expr)?,
    )*})*) => {$(
        #[allow(unused_mut, unused_variables, reason = "only tagged fields need them")]
        impl $crate::wire::Field for $name {
            fn read(
                reader: &mut $crate::wire::Reader<'_>,
                _field: &'static str,
            ) -> $crate::wire::Decoded<Self> {
                let mut this = Self {$(
                    $field: $crate::layout!(@if [$($tag)?] {
                        $crate::layout!(@default $type $(, $default)?)
                    } else {
                        $crate::layout!(@in reader [$($versions)?] {
                            $crate::layout!(@read reader $name $field $($adapter)?)
                        } else {
                            $crate::layout!(@default $type $(, $default)?)
                        })
                    }),
                )*};
                reader.tags(stringify!($name), |reader, tag| {
                    $($crate::layout!(@if [$($tag)?] {
                        if tag == $($tag)? $(&& $versions.contains(&reader.version))? {
                            this.$field = $crate::layout!(@read reader $name $field $($adapter)?);
                            return Ok(true);
                        }
                    } else {});)*
                    Ok(false)
                })?;
                Ok(this)
            }

            fn write(&self, writer: &mut $crate::wire::Writer<'_>) -> $crate::wire::Encoded {
                let mut tag_count = 0;
                $($crate::layout!(@if [$($tag)?] {
                    let $field = writer.flexible
                        $(&& $versions.contains(&writer.version))?
                        && $crate::layout!(@if [$($($always)?)?] { true } else {
                            self.$field != $crate::layout!(@default $type $(, $default)?)
                        });
                    tag_count += u32::from($field);
                } else {
                    $crate::layout!(@in writer [$($versions)?] {
                        $crate::layout!(@write writer, &self.$field $(, $adapter)?)?;
                    } else {});
                });)*
                writer.tag_count(tag_count);
                $($crate::layout!(@if [$($tag)?] {
                    if $field {
                        writer.tagged($($tag)?, |writer| {
                            $crate::layout!(@write writer, &self.$field $(, $adapter)?)
                        })?;
                    }
                } else {});)*
                debug_assert!([0_u32 $($(, $tag)?)*].is_sorted(), "declare tags in ascending order");
                Ok(())
            }
        }
    )*};

    // Expands to the first block if the brackets hold a token, and to the second otherwise.
    (@if [$token:tt] { $($then:tt)* } else $otherwise:tt) => { $($then)* };
    (@if [] $then:tt else { $($otherwise:tt)* }) => { $($otherwise)* };

    // Runs the first block in the given versions and the second in any other.
    (@in $cursor:ident [] { $($then:tt)* } else $otherwise:tt) => { $($then)* };
    (@in $cursor:ident [$versions:expr] $then:tt else $otherwise:tt) => {
        if $versions.contains(&$cursor.version) $then else $otherwise
    };

    (@default $type:ty) => { <$type>::default() };
    (@default $type:ty, $default:expr) => { $default };

    (@read $reader:ident $name:ident $field:ident) => {
        $reader.get(concat!(stringify!($name), ".", stringify!($field)))?
    };
    (@read $reader:ident $name:ident $field:ident $adapter:ident) => {
        $adapter::read($reader, concat!(stringify!($name), ".", stringify!($field)))?
    };

    (@write $writer:ident, $value:expr) => { $writer.put($value) };
    (@write $writer:ident, $value:expr, $adapter:ident) => { $adapter::write($value, $writer) };
}
