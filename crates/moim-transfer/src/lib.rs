//! Moves data into and out of a Moim cluster: backup, restore, import and export.
