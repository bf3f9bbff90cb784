//! Declares the procedures of an RPC program that has one procedure for each operation.

/// Declares `Args`, with a variant for each `NUMBER => Name(Arguments)`.
macro_rules! procedures {
    ($($number:literal => $name:ident($args:ty),)*) => {
        /// A procedure and its arguments.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Args { $($name($args),)* }

        impl Args {
            /// Takes the arguments of `procedure`; `None` if it is not served.
            ///
            /// # Errors
            /// [`XdrError`] when they are malformed.
            pub fn decode(procedure: u32, d: &mut Decoder) -> Result<Option<Args>, XdrError> {
                match procedure {
                    $($number => <$args as Decode>::decode(d).map(|args| Some(Args::$name(args))),)*
                    _ => Ok(None),
                }
            }

            /// The procedure's name.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self { $(Args::$name(_) => stringify!($name),)* }
            }

            /// The procedure's number.
            #[must_use]
            pub fn procedure(&self) -> u32 {
                match self { $(Args::$name(_) => $number,)* }
            }
        }

        /// The arguments alone, for clients.
        impl Encode for Args {
            fn encode(&self, e: &mut Encoder) {
                match self { $(Args::$name(args) => args.encode(e),)* }
            }
        }
    };
}
