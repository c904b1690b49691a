//! Finding codes: a closed list per configuration language, built from one enum per family.

/// The identifier, name and explanation of a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CodeInfo {
    /// The stable identifier, as in `SF0101`.
    pub id: &'static str,
    /// The stable name, as in `unclosed-block`.
    pub name: &'static str,
    /// One paragraph for `--explain`.
    pub explanation: &'static str,
}

/// Declares the codes of a family:
/// `Variant = "SF0101" "the-name": "What it means, why it matters, what to do.";`.
#[macro_export]
macro_rules! family {
    ($(#[$meta:meta])* $family:ident { $($variant:ident = $id:literal $name:literal: $text:literal;)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $family {
            $(#[doc = concat!("`", $id, " ", $name, "`; [`Self::info`] explains it.")] $variant,)+
        }

        impl $family {
            /// Every code of the family.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Identifier, name and explanation.
            #[must_use]
            pub const fn info(self) -> $crate::CodeInfo {
                match self {
                    $(Self::$variant => $crate::CodeInfo {
                        id: $id,
                        name: $name,
                        explanation: $text,
                    },)+
                }
            }
        }
    };
}

/// Joins the families of a language, which are in scope, into one closed enum `Code`.
#[macro_export]
macro_rules! codes {
    ($($family:ident),+ $(,)?) => {
        /// A kind of finding: a stable identifier, a name and an explanation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = concat!("See [`", stringify!($family), "`](enum@", stringify!($family), ").")]
            $family($family),)+
        }

        $(impl From<$family> for Code {
            fn from(code: $family) -> Self {
                Self::$family(code)
            }
        })+

        impl From<Code> for $crate::CodeInfo {
            fn from(code: Code) -> Self {
                code.info()
            }
        }

        impl Code {
            /// Identifier, name and explanation.
            #[must_use]
            pub const fn info(self) -> $crate::CodeInfo {
                match self {
                    $(Self::$family(code) => code.info(),)+
                }
            }

            /// The stable identifier, as in `SF0101`.
            #[must_use]
            pub const fn id(self) -> &'static str {
                self.info().id
            }

            /// The stable name, as in `unclosed-block`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                self.info().name
            }

            /// One paragraph for `--explain`.
            #[must_use]
            pub const fn explanation(self) -> &'static str {
                self.info().explanation
            }

            /// All codes, by family.
            pub fn all() -> impl Iterator<Item = Self> {
                std::iter::empty()
                    $(.chain($family::ALL.iter().map(|code| Self::$family(*code))))+
            }

            /// Finds a code by identifier or name, either case.
            #[must_use]
            pub fn find(text: &str) -> Option<Self> {
                Self::all().find(|code| {
                    code.id().eq_ignore_ascii_case(text) || code.name().eq_ignore_ascii_case(text)
                })
            }
        }

        impl std::fmt::Display for Code {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.id())
            }
        }

        #[cfg(test)]
        #[test]
        fn no_two_codes_share_an_identifier_or_a_name() {
            let mut seen = std::collections::HashSet::new();
            for code in Code::all() {
                assert!(seen.insert(code.id()), "{} is declared twice", code.id());
                assert!(seen.insert(code.name()), "{} is declared twice", code.name());
            }
        }
    };
}
