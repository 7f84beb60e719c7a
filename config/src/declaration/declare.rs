//! Macros that declare configuration sections. Each key is written once, with its type, bounds, default and
//! description. The Rust type, the parser, the JSON Schema, the reference and the validation are all derived
//! from that declaration.
//!
//! ```ignore
//! section! {
//!     /// A set of endpoints that serve the same thing.
//!     stored pub struct Upstream {
//!         /// Timeout for establishing a connection.
//!         connect_timeout: Duration = DurationIn(TIMEOUTS).or("1s"),
//!     }
//! }
//! ```
//!
//! A key's doc comment is its description in the reference. `stored` sections belong to the gateway
//! configuration, which clusters store and replicate as JSON. Default values are omitted there, so adding a
//! key does not change existing revisions.
//!
//! A new key of a stored section declares its protocol version with `.since(N)`; see `since_protocol`.
//!
//! After a change, run `WRITE_SCHEMAS=1 cargo test -p quorumgate-config schema::` to regenerate the schemas
//! and the reference. Another test requires an example of every key under `docs/`.

/// Declares a section.
///
/// - `stored`: the section belongs to the gateway configuration.
/// - `checked by f`: `f(&mut partial, &fields, diagnostics)` validates constraints between keys.
/// - `field as "key"`: the YAML key, if it differs from the field name. The canonical JSON uses the field
///   name.
macro_rules! section {
    ($(#[$about:meta])+ stored $visibility:vis struct $name:ident $($rest:tt)+) => {
        section! {
            @declare [derive(Default, serde::Serialize, serde::Deserialize)]
            [serde(default, skip_serializing_if = "Option::is_none")]
            $(#[$about])+ $visibility struct $name $($rest)+
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serde::Serialize::serialize(&$crate::section::Section::partial(self), serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let partial: $crate::section::Partial<Self> = serde::Deserialize::deserialize(deserializer)?;
                <Self as $crate::section::Section>::complete(partial).map_err(serde::de::Error::missing_field)
            }
        }
    };
    ($(#[$about:meta])+ $visibility:vis struct $name:ident $($rest:tt)+) => {
        section! {
            @declare [derive(Default)] [allow(missing_docs)]
            $(#[$about])+ $visibility struct $name $($rest)+
        }
    };
    (
        @declare $derive:tt $stored:tt
        $(#[$about:meta])+ $visibility:vis struct $name:ident $(checked by $rules:path)? {
            $(
                $(#[doc = $doc:literal])+
                $(#[serde($($serde:tt)+)])?
                $field:ident $(as $key:literal)?: $type:ty = $source:expr,
            )+
        }
    ) => {
        $(#[$about])+
        #[derive(Clone, Debug, PartialEq, Eq)]
        $visibility struct $name {
            $($(#[doc = $doc])+ pub $field: $type,)+
        }

        const _: () = {
            use $crate::section::{Section, Source, source_of};

            #$derive
            pub struct Partial {
                $(#$stored $(#[serde($($serde)+)])? pub $field: Option<$type>,)+
            }

            /// Defaults are declared as YAML, which is too slow to parse for each of thousands of sections.
            static DEFAULTS: std::sync::LazyLock<Partial> =
                std::sync::LazyLock::new($name::parse_defaults);

            impl $name {
                fn parse_defaults() -> Partial {
                    Partial { $($field: source_of::<$type, _>($source).absent(),)+ }
                }
            }

            impl Section for $name {
                type Partial = Partial;

                fn keys() -> Vec<$crate::shape::Key> {
                    let mut keys = Vec::new();
                    $(
                        let source = source_of::<$type, _>($source);
                        keys.extend(source.keys(section!(@key $field $($key)?), concat!($($doc),+)));
                    )+
                    keys
                }

                fn read(
                    value: &$crate::reader::ConfigValue<'_>,
                    diagnostics: &mut $crate::reader::Diagnostics,
                ) -> Partial {
                    static NAMES: std::sync::OnceLock<Vec<&'static str>> = std::sync::OnceLock::new();
                    let names = NAMES.get_or_init(|| $crate::section::names(&Self::keys()));
                    let fields = value.fields(diagnostics, names);
                    let fields = fields.unwrap_or_else(|| $crate::reader::Fields::none(value));
                    #[allow(unused_mut)]
                    let mut partial = Partial {
                        $($field: Source::read(
                            &$source,
                            section!(@key $field $($key)?),
                            &fields,
                            diagnostics,
                        ),)+
                    };
                    $(if fields.is_map { $rules(&mut partial, &fields, diagnostics); })?
                    partial
                }

                fn complete(partial: Partial) -> Result<Self, &'static str> {
                    let defaults: &Partial = &DEFAULTS;
                    Ok(Self {
                        $($field: match partial.$field {
                            Some(value) => value,
                            None => Clone::clone(&defaults.$field).ok_or(section!(@key $field $($key)?))?,
                        },)+
                    })
                }

                fn partial(&self) -> Partial {
                    let defaults: &Partial = &DEFAULTS;
                    Partial {
                        $($field: {
                            let is_stored = defaults.$field.as_ref() != Some(&self.$field)
                                || source_of::<$type, _>($source).is_always_stored();
                            is_stored.then(|| self.$field.clone())
                        },)+
                    }
                }

                fn check(
                    &self,
                    path: &$crate::findings::ValuePath<'_>,
                    findings: &mut $crate::findings::Findings<'_>,
                ) {
                    let defaults: &Partial = &DEFAULTS;
                    $(if source_of::<$type, _>($source).checks_default()
                        || defaults.$field.as_ref() != Some(&self.$field)
                    {
                        Source::check(&$source, section!(@key $field $($key)?), &self.$field, path, findings);
                    })+
                }
            }
        };
    };
    (@key $field:ident) => { stringify!($field) };
    (@key $field:ident $key:literal) => { $key };
}
pub(crate) use section;

/// Declares an enum whose variants are selected by YAML key. A variant without a key has a short form that is
/// parsed elsewhere.
macro_rules! choice {
    (
        $(#[$about:meta])+
        $visibility:vis enum $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $variant:ident $(($type:ty))? $(= $key:literal: $kind:expr)?,
            )+
        }
    ) => {
        $(#[$about])+
        $visibility enum $name {
            $($(#[doc = $doc])+ $variant $(($type))?,)+
        }

        #[allow(unreachable_patterns)]
        impl $crate::section::Choice for $name {
            fn keys(presence: $crate::shape::Presence) -> Vec<$crate::shape::Key> {
                let keys = [$(choice!(@key presence concat!($($doc),+) $(, $key, $kind)?),)+];
                keys.into_iter().flatten().collect()
            }

            fn read(
                value: &$crate::reader::ConfigValue<'_>,
                diagnostics: &mut $crate::reader::Diagnostics,
            ) -> Option<Self> {
                match value.key() {
                    $($($key => $crate::kind::Kind::read(&$kind, value, diagnostics).map(Self::$variant),)?)+
                    _ => None,
                }
            }

            fn names() -> Vec<&'static str> {
                vec![$($($key,)?)+]
            }

            fn key(&self) -> &'static str {
                match self {
                    $($(Self::$variant(_) => $key,)?)+
                    _ => "",
                }
            }

            fn check(
                &self,
                path: &$crate::findings::ValuePath<'_>,
                findings: &mut $crate::findings::Findings<'_>,
            ) {
                match self {
                    $($(Self::$variant(value) => {
                        $crate::kind::Kind::check(&$kind, value, &path.key($key), findings)
                    })?)+
                    _ => {}
                }
            }
        }
    };
    (@key $presence:ident $about:expr) => { None };
    (@key $presence:ident $about:expr, $key:literal, $kind:expr) => {
        Some($crate::shape::Key {
            name: $key,
            about: $about,
            presence: $presence,
            shape: $crate::kind::Kind::shape(&$kind),
        })
    };
}
pub(crate) use choice;
