//! Macros that produce the encoder and the decoder of a type from one list of its fields.
//!
//! ```text
//! structs! {
//!     Heartbeat { generation, counter: Varint };
//!     EvictionTime { until, cleared, horizon_ms: Varint } where |time| time.cleared <= time.until;
//! }
//! enums! {
//!     Notice {
//!         2 => Read(caller, key),
//!         4 => Redirected(target) as (target, None),
//!     }
//! }
//! ```
//!
//! - Fields are listed in the order of their bytes. A variant begins with its tag, which is one byte.
//! - A field has the usual encoding of its type ([`Field`]), unless a [`Codec`] follows its name.
//! - `as` gives the shape of the Rust value, if that differs from the list. It is both the encoder's pattern and the decoder's
//!   expression.
//! - `where` gives a condition. The decoder rejects a value that does not meet it.
//!
//! A decoding error has the name of the field. The compiler reports a field or a variant that a declaration omits.
//!
//! [`Field`]: super::codec::Field
//! [`Codec`]: super::codec::Codec

/// Implements `Field` for structs.
macro_rules! structs {
    ($(
        $type:ty { $($field:ident $(: $codec:ty)?),* $(,)? }
        $(as $shape:tt)?
        $(where $condition:expr)?;
    )*) => {$(
        const _: () = {
            use moim_core::codec::{DecodeError, Reader};
            use $crate::wire::codec::{Codec, Field};
            use $crate::wire::layout::{codec, shape};

            impl Field for $type {
                fn put(&self, out: &mut Vec<u8>) {
                    let shape!([Self] $($shape)? { $($field),* }) = self;
                    $(<codec!($($codec)?) as Codec<_>>::put(out, $field);)*
                }

                #[allow(unused_variables, reason = "only a condition reports the name")]
                fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
                    $(let $field = <codec!($($codec)?) as Codec<_>>::take(reader, stringify!($field))?;)*
                    let value = shape!([Self] $($shape)? { $($field),* });
                    $(
                        let is_valid: fn(&Self) -> bool = $condition;
                        if !is_valid(&value) {
                            return Err(DecodeError::Invalid(name));
                        }
                    )?
                    Ok(value)
                }
            }
        };
    )*};
}

/// Implements `Field` and `Variants` for enums.
macro_rules! enums {
    ($(
        $type:ty {$(
            $tag:tt => $variant:ident
            $(( $($item:ident $(: $item_codec:ty)?),* $(,)? ))?
            $({ $($field:ident $(: $codec:ty)?),* $(,)? })?
            $(as $shape:tt)?,
        )*}
    )*) => {$(
        const _: () = {
            use moim_core::codec::{DecodeError, Reader};
            #[allow(unused_imports, reason = "some enums have no fields")]
            use $crate::wire::{codec::{Codec, Field, Variants}, layout::{codec, shape}};

            impl Field for $type {
                fn put(&self, out: &mut Vec<u8>) {
                    match self {$(
                        shape!([Self::$variant] $($shape)? $(($($item),*))? $({ $($field),* })?) => {
                            out.push($tag);
                            $($(<codec!($($item_codec)?) as Codec<_>>::put(out, $item);)*)?
                            $($(<codec!($($codec)?) as Codec<_>>::put(out, $field);)*)?
                        }
                    )*}
                }

                fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
                    Self::take_variant(reader.u8(name)?, reader)?.ok_or(DecodeError::Invalid(name))
                }
            }

            impl Variants for $type {
                #[allow(unused_variables, reason = "some enums have no fields")]
                fn take_variant(tag: u8, reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
                    Ok(Some(match tag {
                        $($tag => {
                            $($(let $item = <codec!($($item_codec)?) as Codec<_>>::take(reader, stringify!($item))?;)*)?
                            $($(let $field = <codec!($($codec)?) as Codec<_>>::take(reader, stringify!($field))?;)*)?
                            shape!([Self::$variant] $($shape)? $(($($item),*))? $({ $($field),* })?)
                        })*
                        _ => return Ok(None),
                    }))
                }
            }
        };
    )*};
}

/// Implements `Field` with a hand-written encoder and decoder, so that declarations can contain the type.
macro_rules! hand_written {
    ($($type:ty: $put:expr, $take:expr;)*) => {$(
        const _: () = {
            use moim_core::codec::{DecodeError, Reader};

            impl $crate::wire::codec::Field for $type {
                fn put(&self, out: &mut Vec<u8>) {
                    let encode: fn(&mut Vec<u8>, &Self) = $put;
                    encode(out, self);
                }

                fn take(reader: &mut Reader, _: &'static str) -> Result<Self, DecodeError> {
                    $take(reader)
                }
            }
        };
    )*};
}

/// Expands to a field's codec, or to `Usual` if it has none.
macro_rules! codec {
    () => {
        $crate::wire::codec::Usual
    };
    ($codec:ty) => {
        $codec
    };
}

/// Expands to the name of a struct or variant, followed by the first of the given shapes.
macro_rules! shape {
    ([$($name:tt)*]) => { $($name)* };
    ([$($name:tt)*] $first:tt $($second:tt)?) => { $($name)* $first };
}

pub(super) use {codec, enums, hand_written, shape, structs};
