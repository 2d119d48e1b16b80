//! Writes a request's fields as an object in JSON. Redis reads that much faster than an argument for each field.

use std::io::Write as _;

/// An object that is being written.
pub struct Fields(Vec<u8>);

impl Fields {
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(384);
        bytes.push(b'{');
        Self(bytes)
    }

    fn begin(&mut self, name: &str) -> &mut Vec<u8> {
        self.0.extend_from_slice(if self.0.ends_with(b"{") { b"\"" } else { b",\"" });
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        &mut self.0
    }

    pub fn integer(&mut self, name: &str, value: impl itoa::Integer) {
        self.begin(name).extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    }

    /// Leaves the field out if it is 0.
    pub fn nonzero<T: itoa::Integer + Default + PartialEq>(&mut self, name: &str, value: T) {
        if value != T::default() {
            self.integer(name, value);
        }
    }

    pub fn number(&mut self, name: &str, value: f64) {
        write!(self.begin(name), "{value}").expect("writing to a vector cannot fail");
    }

    /// Leaves the field out if it is false.
    pub fn flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.begin(name).extend_from_slice(b"true");
        }
    }

    /// Leaves the field out if it is empty.
    pub fn text(&mut self, name: &str, text: &str) {
        if !text.is_empty() {
            serde_json::to_writer(self.begin(name), text).expect("writing to a vector cannot fail");
        }
    }

    /// Adds an object with the fields that `fill` adds. Returns the length of all text so far.
    pub fn object(&mut self, name: &str, fill: impl FnOnce(&mut Self)) -> usize {
        self.begin(name).push(b'{');
        fill(self);
        self.0.push(b'}');
        self.0.len()
    }

    pub fn finish(mut self) -> String {
        self.0.push(b'}');
        String::from_utf8(self.0).expect("JSON is UTF-8")
    }
}
