//! Expands the table of operations.
//!
//! Server and client do not have code per operation: both convert between HTTP and a [`ControlCall`] as JSON, by
//! the operation's [`Operation`](crate::Operation).

use crate::{Control, ControlCall, ControlError, ErrorKind};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::pin::Pin;

/// The pending reply to a [`ControlCall`], as JSON.
pub type Answer<'a> = Pin<Box<dyn Future<Output = Result<Value, ControlError>> + Send + 'a>>;

/// The type of a path or query parameter.
pub trait Parameter {
    /// The type that a client passes.
    type Given<'a>;
    /// Converts from it.
    fn from_given(given: Self::Given<'_>) -> Self;
}

impl Parameter for String {
    type Given<'a> = &'a str;
    fn from_given(given: &str) -> String {
        given.to_owned()
    }
}

impl<T: Parameter> Parameter for Option<T> {
    type Given<'a> = Option<T::Given<'a>>;
    fn from_given(given: Self::Given<'_>) -> Option<T> {
        given.map(T::from_given)
    }
}

macro_rules! by_value {
    ($($type:ty),*) => {$(
        impl Parameter for $type {
            type Given<'a> = $type;
            fn from_given(given: $type) -> $type {
                given
            }
        }
    )*};
}

by_value!(bool, u8, u16, u32, u64, i64);

pub(crate) async fn decoded<T: DeserializeOwned>(answer: Answer<'_>) -> Result<T, ControlError> {
    serde_json::from_value(answer.await?)
        .map_err(|error| ControlError::new(ErrorKind::Failed, format!("cannot decode a reply: {error}")))
}

pub(crate) async fn encoded<T: Serialize>(
    reply: impl Future<Output = Result<T, ControlError>>,
) -> Result<Value, ControlError> {
    serde_json::to_value(reply.await?)
        .map_err(|error| ControlError::new(ErrorKind::Failed, format!("cannot encode a reply: {error}")))
}

impl ControlCall {
    /// Like [`ControlCall::run`], but `None` if `control` does not implement the operation.
    pub async fn try_run<C: Control>(&self, control: &C) -> Option<Result<Value, ControlError>> {
        let result = self.clone().run(control).await;
        (result.as_ref().err() != Some(&self.not_yet())).then_some(result)
    }

    /// The error for an operation that is not implemented.
    #[must_use]
    pub fn not_yet(&self) -> ControlError {
        ControlError::not_yet(&self.operation().name.replace('_', " "))
    }
}

/// What depends on an argument's place: its `Place`, its type for a client, and the conversion from that.
macro_rules! argument {
    (place path) => { $crate::operation::Place::Path };
    (place query) => { $crate::operation::Place::Query };
    (place body) => { $crate::operation::Place::Body };
    (place fields) => { $crate::operation::Place::Fields };
    (given body $type:ty) => { &$type };
    (given fields $type:ty) => { &$type };
    (given $place:ident $type:ty) => { <$type as $crate::Parameter>::Given<'_> };
    (owned body $type:ty, $value:ident) => { $value.clone() };
    (owned fields $type:ty, $value:ident) => { $value.clone() };
    (owned $place:ident $type:ty, $value:ident) => { <$type as $crate::Parameter>::from_given($value) };
}

macro_rules! operations {
    ($(
        $(#[doc = $doc:literal])*
        $method:ident($($place:ident $argument:ident: $type:ty),*) -> $reply:ty, $verb:ident $path:literal, $access:ident;
    )*) => {
        /// The daemon as its administrators see it. A method that is left out goes to [`Control::otherwise`].
        pub trait Control: Send + Sync + 'static {
            /// Answers the operations that have no method here, usually by passing them on to another
            /// `Control`. By default they fail with [`ErrorKind::NotYet`].
            fn otherwise(&self, call: ControlCall) -> Answer<'_> {
                Box::pin(std::future::ready(Err(call.not_yet())))
            }

            $($(#[doc = $doc])*
            fn $method(&self, $($argument: $type),*) -> impl Future<Output = Result<$reply, ControlError>> + Send {
                $crate::declare::decoded::<$reply>(self.otherwise(ControlCall::$method { $($argument),* }))
            })*
        }

        /// A call of a [`Control`] method as data, so that it can be passed on, also to another node.
        #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
        #[allow(non_camel_case_types, reason = "each variant has the name of its method")]
        pub enum ControlCall {
            $($(#[doc = $doc])*
            $method {
                $(#[doc = concat!("The argument `", stringify!($argument), "`.")] $argument: $type,)*
            },)*
        }

        #[allow(non_camel_case_types, reason = "each variant has the name of its method")]
        enum Index { $($method,)* }

        /// All operations.
        pub static OPERATIONS: &[Operation] = &[$(Operation {
            name: stringify!($method),
            description: concat!($($doc),*),
            verb: stringify!($verb),
            path: $path,
            access: Access::$access,
            arguments: &[$($crate::operation::Argument {
                name: stringify!($argument),
                place: $crate::declare::argument!(place $place),
                describe: $crate::operation::Type::of::<$type>,
            }),*],
            reply: $crate::operation::Type::of::<$reply>,
        }),*];

        impl ControlCall {
            /// Calls the method on `control` and returns its reply as JSON.
            pub fn run<C: Control>(self, control: &C) -> Answer<'_> {
                match self {
                    $(ControlCall::$method { $($argument),* } => {
                        Box::pin($crate::declare::encoded(control.$method($($argument),*)))
                    })*
                }
            }

            /// Its declaration.
            #[must_use]
            pub fn operation(&self) -> &'static Operation {
                &OPERATIONS[match self { $(ControlCall::$method { .. } => Index::$method as usize,)* }]
            }
        }

        impl Client {
            $($(#[doc = $doc])*
            ///
            /// # Errors
            /// See [`ClientError`].
            pub async fn $method(
                &self,
                $($argument: $crate::declare::argument!(given $place $type)),*
            ) -> Result<$reply, ClientError> {
                self.call(ControlCall::$method {
                    $($argument: $crate::declare::argument!(owned $place $type, $argument)),*
                })
                .await
            })*
        }
    };
}

pub(crate) use {argument, operations};
