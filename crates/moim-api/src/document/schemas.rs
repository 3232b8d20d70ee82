//! Generates `schemas.json` from the document types, and tests that it is current.
//!
//! The file is stored so that only tests need `schemars`. `make reference` rewrites it.

use std::{env, fs};

use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use serde_json::{Map, Value};

/// The schemas of these types and of all types within them.
macro_rules! definitions {
    ($settings:expr, [$($document:ident),* $(,)?]) => {{
        let mut generator = $settings.into_generator();
        $(generator.subschema_for::<super::$document>();)*
        generator.take_definitions(true)
    }};
}

fn generate() -> Map<String, Value> {
    let mut settings = SchemaSettings::draft2020_12().with_transform(RecursiveTransform(clean_up));
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = definitions!(settings.clone().for_deserialize(), [Batch, UserRules, Weight]);
    schemas.extend(definitions!(
        settings.for_serialize(),
        [
            BatchResults,
            Cancellation,
            Cut,
            Fingerprint,
            History,
            Hot,
            KeyOwners,
            KeysPage,
            LastBackup,
            Lock,
            Namespace,
            Namespaces,
            Nodes,
            Overview,
            Problem,
            RecordsWritten,
            Recovery,
            Repairs,
            Restore,
            Ring,
            RingChange,
            RingPlan,
            SavedUsers,
            Siblings,
            SlowLog,
            Source,
            Status,
            Tasks,
            Upgrade,
            Usage,
            Users,
            WatchEvent
        ]
    ));
    schemas
}

fn clean_up(schema: &mut Schema) {
    // Defaults let the command line read the responses of the previous release. They are not part of the API.
    schema.remove("default");
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
}

#[test]
fn the_reference_schemas_are_current() {
    // Tests run in their crate's directory.
    let path = "src/document/schemas.json";
    let generated = serde_json::to_string_pretty(&generate()).unwrap() + "\n";
    if env::var_os("MOIM_UPDATE_REFERENCE").is_some() {
        fs::write(path, &generated).unwrap();
    }
    let is_current = fs::read_to_string(path).unwrap() == generated;
    assert!(is_current, "the code differs from {path}; run `make reference`");
}
