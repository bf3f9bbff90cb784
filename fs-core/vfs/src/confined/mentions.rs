//! Finds every filesystem ID in a request, by walking it as serde does. No list of fields can then fall behind.

use serde::ser::{self, Serialize, Serializer};
use std::any::Any;
use std::fmt::Error;
use types::FsId;

/// A request.
pub(super) trait Mentions: Any + Send {
    /// Passes each filesystem ID to `found`.
    fn visit(&self, found: &mut dyn FnMut(FsId)) -> Result<(), Error>;
}

impl<T: Serialize + Any + Send> Mentions for T {
    fn visit(&self, found: &mut dyn FnMut(FsId)) -> Result<(), Error> {
        self.serialize(&mut Walk { found, is_in_id: false })
    }
}

struct Walk<'a> {
    found: &'a mut dyn FnMut(FsId),
    /// The next number is an [`FsId`].
    is_in_id: bool,
}

macro_rules! ignored {
    ($($method:ident($($type:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $(_: $type),*) -> Result<(), Error> {
            Ok(())
        }
    )*};
}

macro_rules! entered {
    ($($method:ident($($type:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $(_: $type),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut Walk<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    ignored! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_f32(f32);
        serialize_f64(f64);
        serialize_char(char);
        serialize_str(&str);
        serialize_bytes(&[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str);
    }

    entered! {
        serialize_seq(Option<usize>);
        serialize_tuple(usize);
        serialize_tuple_struct(&'static str, usize);
        serialize_tuple_variant(&'static str, u32, &'static str, usize);
        serialize_map(Option<usize>);
        serialize_struct(&'static str, usize);
        serialize_struct_variant(&'static str, u32, &'static str, usize);
    }

    #[inline]
    fn serialize_u32(self, number: u32) -> Result<(), Error> {
        if std::mem::take(&mut self.is_in_id) {
            (self.found)(FsId(number));
        }
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.is_in_id = name == "FsId";
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! compound {
    ($($kind:ident { $($method:ident($($key:ty)?)),* })*) => {$(
        impl ser::$kind for &mut Walk<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self)
            })*

            #[inline]
            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Put, PutIf, PutSource};
    use types::{FileId, Name, Retention};

    #[test]
    fn ids_are_found_at_any_depth() {
        let (file, name) = (|fs| FileId::root(FsId(fs)), Name::new("n").unwrap());
        let put = Put {
            dir: file(1),
            name: name.clone(),
            source: PutSource::Staged(file(2)),
            values: vec![(name.clone(), vec![0; 4].into())],
            only: PutIf::Is { file: file(3), content: 9 },
            keep: Some((file(4), name)),
            retention: Retention::default(),
        };
        let mut found = Vec::new();
        put.visit(&mut |fs| found.push(fs.0)).unwrap();
        assert_eq!(found, [1, 2, 3, 4]);
    }
}
