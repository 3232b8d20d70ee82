//! [`Catalog`]: all libraries, and their encoding in the cluster record.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{BufMut, Bytes};
use moim_commands::payload;
use moim_commands::program::sha1_hex;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_script::{Library, LibraryFunction};

use super::FunctionError;

/// The most libraries of a cluster.
const LIBRARIES_MAX: usize = 1_000;

/// A library with the SHA-1 under which the owner of a slot caches its code.
#[derive(Debug)]
pub struct Entry {
    /// The library's code and functions.
    pub library: Library,
    /// The SHA-1 digest under which the library runs as a script.
    pub sha: String,
}

/// The rule for an existing library that has the name of a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// It stays, and the new one is rejected.
    Reject,
    /// The same, but a new library with the same code is no error.
    RejectOtherCode,
    /// The new library replaces it.
    Replace,
}

/// A set of libraries. No two of their functions have the same name.
#[derive(Debug, Default)]
pub struct Catalog {
    libraries: BTreeMap<String, Rc<Entry>>,
    /// The library of each function and its position there, by the function's name in lower case.
    functions: BTreeMap<Vec<u8>, (Rc<Entry>, usize)>,
}

fn key_of(function: &LibraryFunction) -> Vec<u8> {
    function.name.as_bytes().to_ascii_lowercase()
}

impl Catalog {
    /// The libraries, sorted by name.
    pub fn libraries(&self) -> impl ExactSizeIterator<Item = &Library> {
        self.libraries.values().map(|entry| &entry.library)
    }

    /// Returns the number of functions in all libraries.
    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Finds a function, whatever the case of its name.
    pub fn find(&self, name: &[u8]) -> Option<(&Entry, &LibraryFunction)> {
        let (entry, at) = self.functions.get(&name.to_ascii_lowercase())?;
        Some((entry, &entry.library.functions[*at]))
    }

    /// Adds a library. After an error, the library that it should have replaced may be missing.
    pub fn add(&mut self, library: Library, existing: Existing) -> Result<(), FunctionError> {
        let invalid = |text| Err(FunctionError::Invalid(text));
        if let Some(known) = self.libraries.get(&library.name) {
            let is_same = existing == Existing::RejectOtherCode && known.library == library;
            if existing != Existing::Replace && !is_same {
                return invalid(format!("Library '{}' already exists", library.name));
            }
            self.remove(&library.name);
        }
        if let Some(it) =
            library.functions.iter().find(|it| self.functions.contains_key(&key_of(it)))
        {
            return invalid(format!("Function {} already exists", it.name));
        }
        if self.libraries.len() >= LIBRARIES_MAX {
            return invalid(format!(
                "a cluster can have {LIBRARIES_MAX} libraries: remove one with FUNCTION DELETE"
            ));
        }
        let entry = Rc::new(Entry { sha: sha1_hex(&library.code), library });
        for (at, function) in entry.library.functions.iter().enumerate() {
            self.functions.insert(key_of(function), (Rc::clone(&entry), at));
        }
        self.libraries.insert(entry.library.name.clone(), entry);
        Ok(())
    }

    /// Adds all libraries of another catalog. A function may move from one of the replaced libraries to another.
    pub fn add_all(&mut self, new: &Self, existing: Existing) -> Result<(), FunctionError> {
        for library in new.libraries() {
            let known = self.libraries.get(&library.name).map(|known| &known.library);
            match (known, existing) {
                (None, _) => {}
                (Some(known), Existing::RejectOtherCode) if known == library => {}
                (_, Existing::Replace) => drop(self.remove(&library.name)),
                _ => {
                    let text = format!("Library {} already exists", library.name);
                    return Err(FunctionError::Invalid(text));
                }
            }
        }
        new.libraries().try_for_each(|library| self.add(library.clone(), existing))
    }

    /// Removes a library, and returns it if it existed.
    pub fn remove(&mut self, name: &str) -> Option<Rc<Entry>> {
        let entry = self.libraries.remove(name)?;
        for function in &entry.library.functions {
            self.functions.remove(&key_of(function));
        }
        Some(entry)
    }

    /// The payload of `FUNCTION DUMP`.
    pub fn dump(&self) -> Bytes {
        payload::encode_libraries(self.libraries().map(|library| &library.code[..]))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for library in self.libraries() {
            out.put_length_prefixed(library.name.as_bytes());
            out.put_length_prefixed(&library.code);
            out.put_varint(library.functions.len() as u64);
            for function in &library.functions {
                out.put_length_prefixed(function.name.as_bytes());
                out.put_u8(function.flags);
                out.put_u8(function.description.is_some().into());
                if let Some(description) = &function.description {
                    out.put_length_prefixed(description);
                }
            }
        }
        out.into()
    }

    /// Decodes the libraries of a cluster record. It stops at a malformed library, and logs that.
    pub fn decode(encoded: &Bytes) -> Self {
        let (mut reader, mut catalog) = (Reader::new(encoded.clone()), Self::default());
        while reader.remaining() > 0 {
            let library = library(&mut reader).ok();
            if library.is_none_or(|library| catalog.add(library, Existing::Reject).is_err()) {
                tracing::error!(
                    "a function library in the cluster record is malformed: load it again"
                );
                break;
            }
        }
        catalog
    }
}

fn library(reader: &mut Reader) -> Result<Library, DecodeError> {
    let (name, code) = (reader.text("library name")?, reader.slice("library code")?);
    let count = reader.count("functions", reader.remaining())?;
    let function = |_| {
        let (name, flags) = (reader.text("function name")?, reader.u8("function flags")?);
        let has_description = reader.u8("description flag")? != 0;
        let description = has_description.then(|| reader.slice("description")).transpose()?;
        Ok(LibraryFunction { name, description, flags })
    };
    Ok(Library { name, code, functions: (0..count).map(function).collect::<Result<_, _>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Library {
        let function = |name: &&str| LibraryFunction {
            name: (*name).to_owned(),
            description: (name.len() > 1).then(|| "text".into()),
            flags: 1,
        };
        let code = format!("{name} {functions:?}").into();
        Library { name: name.to_owned(), code, functions: functions.iter().map(function).collect() }
    }

    fn catalog(libraries: &[(&str, &[&str])]) -> Catalog {
        let mut catalog = Catalog::default();
        for (name, functions) in libraries {
            catalog.add(library(name, functions), Existing::Reject).unwrap();
        }
        catalog
    }

    #[test]
    fn a_catalog_is_the_same_after_encoding() {
        let before = catalog(&[("a", &["f", "Go"]), ("b", &["h"])]);
        let after = Catalog::decode(&before.encode());
        assert!(after.libraries().eq(before.libraries()));
        assert_eq!(after.find(b"gO").unwrap().1.name, "Go");
        assert!(Catalog::default().encode().is_empty());
    }

    #[test]
    fn a_function_name_belongs_to_one_library() {
        let mut known = catalog(&[("a", &["f"]), ("b", &["g"])]);
        let error = known.add(library("c", &["F"]), Existing::Replace).unwrap_err();
        assert_eq!(error.to_string(), "Function F already exists");
        known.add_all(&catalog(&[("a", &["g"]), ("b", &["f"])]), Existing::Replace).unwrap();
        assert_eq!(known.find(b"g").unwrap().0.library.name, "a");
        known.remove("a").unwrap();
        assert!(known.find(b"g").is_none());
    }

    #[test]
    fn a_repeated_load_is_accepted_only_with_the_same_code() {
        let mut known = catalog(&[("a", &["f"])]);
        assert!(known.add(library("a", &["f"]), Existing::Reject).is_err());
        assert!(known.add(library("a", &["g"]), Existing::RejectOtherCode).is_err());
        known.add(library("a", &["f"]), Existing::RejectOtherCode).unwrap();
        assert_eq!(known.function_count(), 1);
    }
}
