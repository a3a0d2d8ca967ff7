//! Builds messages from tables: the macro [`message!`](crate::message!) and the traits [`Message`] and
//! [`Request`].
//!
//! A message is declared once, as a table with one line per field. The struct, its defaults, and the code that reads,
//! writes and samples it all come from that line.
//!
//! ```text
//! message! {
//!     /// What the struct is for.
//!     ProduceRequest (request of Produce, answered by ProduceResponse) {
//!         transactional_id: Option<Str>,
//!         acks: i16,
//!         topics: Vec<TopicProduceData> [3+],
//!         ...
//!     }
//!     /// A struct inside it. It declares no versions.
//!     TopicProduceData {
//!         name: Str [0-12] ignorable,
//!         ...
//!     }
//! }
//!
//! in parentheses after a name        the kind of struct
//!   (request of API, answered by R)    a request; the API table has its versions and flexibility
//!   (response of API)                  a response, likewise
//!   (versions 0-3, flexible 2+)        a message without an API: a record's key or value, a protocol's metadata
//!   nothing                            part of another message, which determines its version
//!
//! after a field's type, in this order
//!   [3+]  [0-12]  [7]     the versions that include the field; if omitted, all (and only a default may follow)
//!   null [9+]             an Option that is nullable only in these versions; if omitted, in all of its versions
//!   tag 0                 a tagged field (KIP-482) with this tag; the tags of a struct increase from line to line
//!   ignorable             silently dropped in a version without this field
//!   = -1                  the default value; if omitted, the type's default
//! ```
//!
//! Encoding a version that does not include a field fails unless the field is ignorable or has its default value, so no
//! value is lost silently. A tagged field with its default value is not written.

use std::any::Any;

use bytes::Bytes;

use super::api::ApiKey;
use super::fields::VisitMessageFields;
use super::primitives::{
    ApiVersionRange, DecodeError, DecodeErrorKind, Decoder, EncodeError, EncodeErrorKind, Encoder, FieldPath,
    MessageVersion, WireCodec,
};

/// A message with its own versions: a request, a response, or a record's key or value.
pub trait Message: WireCodec + AnyMessage + Clone + PartialEq + std::fmt::Debug {
    /// Kafka's name for the message.
    const NAME: &'static str;
    /// The supported versions.
    const VERSIONS: ApiVersionRange;
    /// The versions that use the flexible encoding.
    const FLEXIBLE: ApiVersionRange;
    /// The field path that errors report when they occur outside any field.
    const PLACE: &'static FieldPath;

    /// Returns the format of `version`.
    fn version(version: i16) -> MessageVersion {
        MessageVersion { number: version, flexible: Self::FLEXIBLE.contains(version) }
    }

    /// Reads the message at the decoder's position, and ignores the bytes after it.
    fn decode(decoder: &mut Decoder, version: i16) -> Result<Self, DecodeError> {
        decoder.at(Self::PLACE);
        if !Self::VERSIONS.contains(version) {
            return Err(decoder.error(DecodeErrorKind::UnsupportedVersion { version, supported: Self::VERSIONS }));
        }
        Self::read(decoder, Self::version(version))
    }

    /// Writes the message.
    fn encode(&self, encoder: &mut Encoder, version: i16) -> Result<(), EncodeError> {
        encoder.at(Self::PLACE);
        if !Self::VERSIONS.contains(version) {
            return Err(encoder.error(EncodeErrorKind::UnsupportedVersion { version, supported: Self::VERSIONS }));
        }
        self.write(encoder, Self::version(version))
    }

    /// Decodes the message in `bytes`, which must contain nothing else.
    fn from_bytes(bytes: Bytes, version: i16) -> Result<Self, DecodeError> {
        let mut decoder = Decoder::new(bytes);
        let message = Self::decode(&mut decoder, version)?;
        decoder.at(Self::PLACE);
        decoder.finish()?;
        Ok(message)
    }

    /// Encodes the message into one contiguous buffer.
    fn to_bytes(&self, version: i16) -> Result<Bytes, EncodeError> {
        let mut encoder = Encoder::new();
        self.encode(&mut encoder, version)?;
        Ok(encoder.finish().into_bytes())
    }

    /// Decodes an i16 version and the message after it, and returns both. This is the format of the keys and values of
    /// `__consumer_offsets`, and of a consumer's subscription and assignment. `bytes` must contain nothing else.
    fn from_bytes_with_version(bytes: Bytes) -> Result<(i16, Self), DecodeError> {
        let mut decoder = Decoder::new(bytes);
        decoder.at(Self::PLACE);
        let version = decoder.i16()?;
        let message = Self::decode(&mut decoder, version)?;
        decoder.at(Self::PLACE);
        decoder.finish()?;
        Ok((version, message))
    }

    /// Encodes the message, prefixed with its version as an `i16`.
    fn to_bytes_with_version(&self, version: i16) -> Result<Bytes, EncodeError> {
        let mut encoder = Encoder::new();
        encoder.i16(version);
        self.encode(&mut encoder, version)?;
        Ok(encoder.finish().into_bytes())
    }
}

/// A type-erased message, so that code handling all messages is compiled once instead of per type.
///
/// [`message!`](crate::message!) implements it for each message. A blanket implementation would be compiled again in
/// each crate that uses it.
pub trait AnyMessage: VisitMessageFields + Any + Send {
    /// Overwrites `self` with the message at the decoder's position; see [`Message::decode`].
    fn decode_any(&mut self, decoder: &mut Decoder, version: i16) -> Result<(), DecodeError>;

    /// Writes the message; see [`Message::encode`].
    fn encode_any(&self, encoder: &mut Encoder, version: i16) -> Result<(), EncodeError>;

    /// Returns a copy.
    fn clone_any(&self) -> Box<dyn AnyMessage>;
}

/// A request message, which determines its API and response type.
pub trait Request: Message {
    /// The request's API.
    const KEY: ApiKey;
    /// The response type. A response uses the same version as its request.
    type Response: Message;
}

/// Declares messages as tables; see [the module](mod@crate::message).
#[macro_export]
macro_rules! message {
    ($(
        $(#[$doc:meta])+
        $name:ident $(($($kind:tt)+))? {
            $(
                $(#[$field_doc:meta])*
                $field:ident : $type:ty
                    $(
                        [$($carried:tt)+]
                        $(null [$($null:tt)+])?
                        $(tag $tag:literal)?
                        $(ignorable $(!$ignorable:tt)?)?
                    )?
                    $(= $default:expr)?
            ),* $(,)?
        }
    )+) => {$(
        $(#[$doc])+
        // Some of these tables are in private modules.
        #[allow(unreachable_pub)]
        #[derive(Debug, PartialEq)]
        pub struct $name {
            $(
                $(#[$field_doc])*
                #[doc = concat!(
                    "\n\n", $crate::carried_text!($($($carried)+)?)
                    $(
                        $(, "; null in ", stringify!($($null)+))?
                        $(, "; tag ", $tag)?
                        $(, "; ignorable" $(, $ignorable)?)?
                    )?
                    $(, "; `", stringify!($default), "` by default")?,
                    "."
                )]
                pub $field: $type,
            )*
        }

        // A derived `clone` is `#[inline]`, so it would be recompiled in every crate that calls it.
        impl Clone for $name {
            fn clone(&self) -> Self {
                Self { $($field: Clone::clone(&self.$field),)* }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::default_of!($type $(, $default)?),)* }
            }
        }

        #[allow(unused_imports, unused_variables, unused_mut)]
        impl $crate::primitives::WireCodec for $name {
            const MIN_LEN: usize = {
                let sum = 0 $(
                    + if $crate::versions!($($($carried)+)?).min == 0
                        && $crate::versions!($($($carried)+)?).max == i16::MAX
                    {
                        <$type as $crate::primitives::WireCodec>::MIN_LEN
                    } else {
                        0
                    }
                )*;
                if sum == 0 { 1 } else { sum }
            };

            fn read(
                decoder: &mut $crate::primitives::Decoder,
                version: $crate::primitives::MessageVersion,
            ) -> Result<Self, $crate::primitives::DecodeError> {
                use $crate::{default_of, if_tagged, is_given, field_path, versions};
                use $crate::primitives::WireCodec;
                $(
                    // Tagged fields start at their defaults, and are read after all regular fields.
                    let mut $field: $type = if !is_given!($($($tag)?)?)
                        && const { versions!($($($carried)+)?) }.contains(version.number)
                    {
                        decoder.at(field_path!($name, $field));
                        let nullable = const { versions!($($($($null)+)?)?) }.contains(version.number);
                        WireCodec::read_field(decoder, version, nullable)?
                    } else {
                        default_of!($type $(, $default)?)
                    };
                )*
                if version.flexible {
                    decoder.at(field_path!($name, tagged_fields));
                    decoder.tagged_fields(&mut |decoder, tag| {
                        $(if_tagged! { ($($($tag)?)?) {
                            if tag == TAG && const { versions!($($($carried)+)?) }.contains(version.number) {
                                decoder.at(field_path!($name, $field));
                                let nullable = const { versions!($($($($null)+)?)?) }.contains(version.number);
                                $field = WireCodec::read_field(decoder, version, nullable)?;
                                return Ok(true);
                            }
                        } })*
                        Ok(false)
                    })?;
                }
                Ok(Self { $($field),* })
            }

            fn write(
                &self,
                encoder: &mut $crate::primitives::Encoder,
                version: $crate::primitives::MessageVersion,
            ) -> Result<(), $crate::primitives::EncodeError> {
                use $crate::{default_of, if_tagged, is_given, field_path, versions};
                use $crate::primitives::{EncodeErrorKind, TaggedFieldsEncoder, WireCodec};
                $(
                    if !const { versions!($($($carried)+)?) }.contains(version.number) {
                        // Omitting a value that is not the default would change the message's meaning.
                        if !is_given!($($(ignorable $($ignorable)?)?)?)
                            && self.$field != default_of!($type $(, $default)?)
                        {
                            encoder.at(field_path!($name, $field));
                            return Err(encoder.error(EncodeErrorKind::NotInVersion(version.number)));
                        }
                    } else if !is_given!($($($tag)?)?) {
                        encoder.at(field_path!($name, $field));
                        let nullable = const { versions!($($($($null)+)?)?) }.contains(version.number);
                        WireCodec::write_field(&self.$field, encoder, version, nullable)?;
                    }
                )*
                if version.flexible {
                    let mut tags = TaggedFieldsEncoder::new();
                    $(if_tagged! { ($($($tag)?)?) {
                        if const { versions!($($($carried)+)?) }.contains(version.number)
                            && self.$field != default_of!($type $(, $default)?)
                        {
                            tags.put(field_path!($name, $field), TAG, &self.$field, version)?;
                        }
                    } })*
                    tags.finish(encoder);
                }
                Ok(())
            }

            fn value(&mut self) -> $crate::fields::FieldValueMut<'_> {
                $crate::fields::FieldValueMut::Struct(self)
            }

            fn sample<E: $crate::primitives::RandomSource>(
                entropy: &mut E,
                version: $crate::primitives::MessageVersion,
            ) -> Self {
                use $crate::{default_of, versions};
                use $crate::primitives::WireCodec;
                Self {
                    $(
                        $field: if const { versions!($($($carried)+)?) }.contains(version.number) {
                            let nullable = const { versions!($($($($null)+)?)?) }.contains(version.number);
                            WireCodec::sample_field(entropy, version, nullable)
                        } else {
                            default_of!($type $(, $default)?)
                        },
                    )*
                }
            }
        }

        impl $crate::primitives::NullableWireCodec for $name {}

        #[allow(unused_imports, unused_variables)]
        impl $crate::fields::VisitMessageFields for $name {
            fn each_field<'a>(
                &'a mut self,
                version: i16,
                visit: &mut dyn FnMut($crate::fields::MessageFieldMut<'a>),
            ) {
                use $crate::versions;
                $(
                    if const { versions!($($($carried)+)?) }.contains(version) {
                        visit($crate::fields::MessageFieldMut {
                            name: stringify!($field),
                            nullable: const { versions!($($($($null)+)?)?) }.contains(version),
                            value: $crate::primitives::WireCodec::value(&mut self.$field),
                        });
                    }
                )*
            }
        }

        $(
            $crate::message_kind! { $name: $($kind)+ }

            impl $crate::message::AnyMessage for $name {
                fn decode_any(
                    &mut self,
                    decoder: &mut $crate::primitives::Decoder,
                    version: i16,
                ) -> Result<(), $crate::primitives::DecodeError> {
                    *self = $crate::message::Message::decode(decoder, version)?;
                    Ok(())
                }

                fn encode_any(
                    &self,
                    encoder: &mut $crate::primitives::Encoder,
                    version: i16,
                ) -> Result<(), $crate::primitives::EncodeError> {
                    $crate::message::Message::encode(self, encoder, version)
                }

                fn clone_any(&self) -> Box<dyn $crate::message::AnyMessage> {
                    Box::new(self.clone())
                }
            }
        )?
    )+};
}

/// Implements the traits for the message kind that is declared in parentheses after the message's name.
#[doc(hidden)]
#[macro_export]
macro_rules! message_kind {
    ($name:ident: request of $api:ident, answered by $response:ident) => {
        $crate::message_kind! { $name: response of $api }

        /// The request type of this module's API.
        pub type ApiRequest = $name;

        impl $crate::message::Request for $name {
            const KEY: $crate::api::ApiKey = $crate::api::ApiKey::$api;
            type Response = $response;
        }
    };
    ($name:ident: response of $api:ident) => {
        impl $crate::message::Message for $name {
            const NAME: &'static str = stringify!($name);
            const VERSIONS: $crate::primitives::ApiVersionRange =
                $crate::api::ApiKey::$api.spec().served;
            const FLEXIBLE: $crate::primitives::ApiVersionRange =
                $crate::api::ApiKey::$api.spec().flexible;
            const PLACE: &'static $crate::primitives::FieldPath =
                $crate::field_path!($name, start);
        }
    };
    ($name:ident: versions $only:literal $(, flexible $($flexible:tt)+)?) => {
        $crate::message_kind! { $name: [$only] [$($($flexible)+)?] }
    };
    ($name:ident: versions $min:literal + $(, flexible $($flexible:tt)+)?) => {
        $crate::message_kind! { $name: [$min +] [$($($flexible)+)?] }
    };
    ($name:ident: versions $min:literal - $max:literal $(, flexible $($flexible:tt)+)?) => {
        $crate::message_kind! { $name: [$min - $max] [$($($flexible)+)?] }
    };
    ($name:ident: [$($versions:tt)+] []) => {
        $crate::message_kind! { $name: [$($versions)+] [none] }
    };
    ($name:ident: [$($versions:tt)+] [$($flexible:tt)+]) => {
        impl $crate::message::Message for $name {
            const NAME: &'static str = stringify!($name);
            const VERSIONS: $crate::primitives::ApiVersionRange =
                $crate::versions!($($versions)+);
            const FLEXIBLE: $crate::primitives::ApiVersionRange =
                $crate::versions!($($flexible)+);
            const PLACE: &'static $crate::primitives::FieldPath =
                $crate::field_path!($name, start);
        }
    };
}

/// Expands `3-13`, `9+`, `7` or `none` to a version range. Empty input means all versions.
#[doc(hidden)]
#[macro_export]
macro_rules! versions {
    () => {
        $crate::primitives::ApiVersionRange::ALL
    };
    (none) => {
        $crate::primitives::ApiVersionRange::NONE
    };
    ($only:literal) => {
        $crate::primitives::ApiVersionRange::new($only, $only)
    };
    ($min:literal +) => {
        $crate::primitives::ApiVersionRange::new($min, i16::MAX)
    };
    ($min:literal - $max:literal) => {
        $crate::primitives::ApiVersionRange::new($min, $max)
    };
}

/// Describes a field's versions in its generated documentation.
#[doc(hidden)]
#[macro_export]
macro_rules! carried_text {
    () => {
        "In each version"
    };
    ($($carried:tt)+) => {
        concat!("In versions ", stringify!($($carried)+))
    };
}

/// Expands to the default declared in the table, or else to the type's default.
#[doc(hidden)]
#[macro_export]
macro_rules! default_of {
    ($type:ty) => {
        <$type as Default>::default()
    };
    ($type:ty, $default:expr) => {
        $default
    };
}

/// Expands to `true` if given any tokens, and to `false` otherwise.
#[doc(hidden)]
#[macro_export]
macro_rules! is_given {
    () => {
        false
    };
    ($($given:tt)+) => {
        true
    };
}

/// Expands to nothing for a field without a tag, and otherwise to the block with the tag as `TAG`.
#[doc(hidden)]
#[macro_export]
macro_rules! if_tagged {
    (() $block:block) => {};
    (($tag:literal) $block:block) => {{
        const TAG: u32 = $tag;
        $block
    }};
}

/// Expands to the `FieldPath` that identifies a field in errors.
#[doc(hidden)]
#[macro_export]
macro_rules! field_path {
    ($message:ident, $field:ident) => {
        &$crate::primitives::FieldPath { message: stringify!($message), field: stringify!($field) }
    };
}

#[cfg(test)]
mod tests;
