//! A value with the place where it was set: the file, a flag, or nowhere.

use spillgate_toml::Place;

#[derive(Clone, Debug)]
pub(super) struct Placed<T> {
    pub value: T,
    pub place: Place,
}

impl<T> Placed<T> {
    pub const fn by_flag(value: T, flag: &'static str) -> Self {
        Self { value, place: Place::Flag(flag) }
    }

    pub const fn by_default(value: T) -> Self {
        Self { value, place: Place::Unset }
    }
}
