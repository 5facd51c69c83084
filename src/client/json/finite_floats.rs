//! Finds a NaN or an infinity in a value. `serde_json` would silently write it as `null`.

use serde::Serialize;
use serde::ser::{self, Error as _};
use serde_json::Error;

/// Fails with the path of the first number that JSON cannot represent.
pub(super) fn reject_non_finite<T: Serialize + ?Sized>(value: &T) -> Result<(), String> {
    serde_path_to_error::serialize(value, FloatCheck).map_err(|error| error.to_string())
}

/// A serializer that visits every value and writes nothing.
struct FloatCheck;

/// Defines methods that ignore their arguments and succeed.
macro_rules! accept {
    ($output:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            Ok($value)
        }
    )*};
}

/// Defines methods that check their last argument.
macro_rules! descend {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $(_: $argument,)* value: &T) -> Result<(), Error> {
            value.serialize(Self)
        }
    )*};
}

/// Implements the traits for compound values.
macro_rules! compound {
    ($($name:ident: $($method:ident($($key:ty)?))*;)*) => {$(
        impl ser::$name for FloatCheck {
            type Ok = ();
            type Error = Error;

            $(fn $method<T>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                value.serialize(Self)
            })*

            accept!(() = (); end());
        }
    )*};
}

compound! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}

impl ser::Serializer for FloatCheck {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        match number.is_finite() {
            true => Ok(()),
            false => Err(Error::custom(format!("JSON cannot represent {number}"))),
        }
    }

    accept! {
        () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_bool(bool)
        serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    accept! {
        Self = Self;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    descend! {
        serialize_some() serialize_newtype_struct(&'static str)
        serialize_newtype_variant(&'static str, u32, &'static str)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Serialize)]
    enum Shape {
        Circle { radius: Option<f32> },
        Points(Vec<(u128, f64)>),
    }

    #[test]
    fn non_finite_float_is_rejected_at_any_depth() {
        let check = |shape| reject_non_finite(&BTreeMap::from([("a", shape)]));
        assert_eq!(check(Shape::Circle { radius: None }), Ok(()));
        assert_eq!(check(Shape::Points(vec![(u128::MAX, f64::MAX)])), Ok(()));
        let error = check(Shape::Circle { radius: Some(f32::NAN) }).unwrap_err();
        assert!(error.ends_with("radius: JSON cannot represent NaN"), "{error}");
        let error = check(Shape::Points(vec![(0, 0.0), (1, f64::NEG_INFINITY)])).unwrap_err();
        assert!(error.ends_with(": JSON cannot represent -inf"), "{error}");
    }
}
