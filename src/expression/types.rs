//! The types that are known before a request arrives.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    /// Known only during evaluation, like that of a claim. Never an optional.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Ip,
    Cidr,
    /// What `type(...)` returns.
    Name,
    List(Box<Type>),
    Map(Box<Type>, Box<Type>),
    /// Never a part of another type.
    Optional(Box<Type>),
}

impl Type {
    pub(crate) fn list(element: Self) -> Self {
        Self::List(Box::new(element))
    }

    pub(crate) fn map(key: Self, value: Self) -> Self {
        Self::Map(Box::new(key), Box::new(value))
    }

    pub(crate) fn optional(value: Self) -> Self {
        Self::Optional(Box::new(value))
    }

    pub(crate) fn is_optional(&self) -> bool {
        matches!(self, Self::Optional(_))
    }

    pub(crate) fn unwrapped(&self) -> &Self {
        match self {
            Self::Optional(value) => value,
            other => other,
        }
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self, Self::Int | Self::Uint | Self::Double)
    }

    pub(crate) fn may_be_number(&self) -> bool {
        self.is_number() || *self == Self::Dyn
    }

    /// Whether a value of type `found` may have this type.
    pub(crate) fn accepts(&self, found: &Self) -> bool {
        self.common(found).is_some()
    }

    /// The type of a value that comes from either of two expressions. `None`: the types are known to differ.
    pub(crate) fn common(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Optional(left), Self::Optional(right)) => Some(Self::optional(left.common(right)?)),
            (Self::Optional(_), _) | (_, Self::Optional(_)) => None,
            (Self::Dyn, _) | (_, Self::Dyn) => Some(Self::Dyn),
            (Self::List(left), Self::List(right)) => Some(Self::list(left.common(right)?)),
            (Self::Map(key, value), Self::Map(other_key, other_value)) => {
                Some(Self::map(key.common(other_key)?, value.common(other_value)?))
            }
            _ => (self == other).then(|| self.clone()),
        }
    }

    /// The type of the elements of a list or map literal, which may be mixed.
    pub(crate) fn of_all(types: impl IntoIterator<Item = Self>) -> Self {
        types.into_iter().reduce(|all, next| all.common(&next).unwrap_or(Self::Dyn)).unwrap_or(Self::Dyn)
    }

    pub(crate) fn may_equal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::List(left), Self::List(right)) => left.may_equal(right),
            (Self::Map(key, value), Self::Map(other_key, other_value)) => {
                key.may_equal(other_key) && value.may_equal(other_value)
            }
            _ => self.accepts(other) || (self.is_number() && other.is_number()),
        }
    }

    /// What a loop visits, and what `in` searches.
    pub(crate) fn element(&self) -> Option<&Self> {
        match self {
            Self::List(element) | Self::Map(element, _) => Some(element),
            Self::Dyn => Some(self),
            _ => None,
        }
    }
}

/// The names of CEL, which the library's declarations use too.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Ip => f.write_str("net.IP"),
            Self::Cidr => f.write_str("net.CIDR"),
            Self::Name => f.write_str("type"),
            Self::List(element) => write!(f, "list({element})"),
            Self::Map(key, value) => write!(f, "map({key}, {value})"),
            Self::Optional(value) => write!(f, "optional({value})"),
        }
    }
}
