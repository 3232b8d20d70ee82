//! Converts rows from JSON Lines to Parquet.
//!
//! A Parquet file ends with an index of its row groups, so an interrupted one cannot be continued. The export therefore
//! collects its rows first. The conversion holds one row group in memory.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, Write};
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde::Deserialize;

use crate::Job;

/// The columns are those of [`crate::rows::COLUMNS`].
const SCHEMA: &str = "message moim {
    required binary namespace (STRING);
    required binary key (STRING);
    required binary type (STRING);
    required binary value (STRING);
    required int64 expires_ms;
    required int64 written_ms;
    required int64 flags;
    required binary base64 (STRING);
}";

/// A row group ends when its lines have this many bytes.
const GROUP_BYTES: usize = 16 << 20;

#[derive(Deserialize)]
struct Line {
    namespace: String,
    key: String,
    r#type: String,
    value: String,
    expires_ms: u64,
    written_ms: u64,
    flags: u32,
    base64: String,
}

/// The values of one column in a row group.
enum Column {
    Text(fn(&mut Line) -> &mut String),
    Number(fn(&Line) -> u64),
}

const COLUMNS: [Column; 8] = [
    Column::Text(|line| &mut line.namespace),
    Column::Text(|line| &mut line.key),
    Column::Text(|line| &mut line.r#type),
    Column::Text(|line| &mut line.value),
    Column::Number(|line| line.expires_ms),
    Column::Number(|line| line.written_ms),
    Column::Number(|line| line.flags.into()),
    Column::Text(|line| &mut line.base64),
];

/// Writes the rows of a file as Parquet.
pub(super) fn convert(rows: &mut File, out: impl Write + Send, job: &Job) -> io::Result<()> {
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_column_dictionary_enabled("key".into(), false)
        .set_column_dictionary_enabled("value".into(), false)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_column_statistics_enabled("value".into(), EnabledStatistics::None);
    let schema = Arc::new(parse_message_type(SCHEMA).map_err(io_error)?);
    let mut writer =
        SerializedFileWriter::new(out, schema, Arc::new(properties.build())).map_err(io_error)?;
    let (mut done, total) = (0, rows.metadata()?.len());
    rows.rewind()?;
    job.progress.begin("writing Parquet");
    let mut lines = BufReader::new(rows).lines().peekable();
    while lines.peek().is_some() {
        job.interrupt.check().map_err(io::Error::other)?;
        let (mut group, mut bytes) = (Vec::new(), 0);
        while bytes < GROUP_BYTES
            && let Some(line) = lines.next().transpose()?
        {
            bytes += line.len() + 1;
            group.push(serde_json::from_str(&line)?);
        }
        write_group(&mut writer, &mut group).map_err(io_error)?;
        done += bytes as u64;
        job.progress.add(group.len() as u64, bytes as u64);
        job.progress.set_position(done, total);
    }
    writer.into_inner().map_err(io_error)?.flush()
}

fn write_group<W: Write + Send>(
    writer: &mut SerializedFileWriter<W>,
    lines: &mut [Line],
) -> Result<(), ParquetError> {
    let mut group = writer.next_row_group()?;
    for column in COLUMNS {
        let mut writer = group.next_column()?.expect("the schema has as many columns");
        match column {
            Column::Text(text) => {
                let taken = lines.iter_mut().map(|line| std::mem::take(text(line)).into_bytes());
                let values: Vec<_> = taken.map(ByteArray::from).collect();
                writer.typed::<ByteArrayType>().write_batch(&values, None, None)?;
            }
            Column::Number(number) => {
                let signed = |line| i64::try_from(number(line)).unwrap_or(i64::MAX);
                let values: Vec<_> = lines.iter().map(signed).collect();
                writer.typed::<Int64Type>().write_batch(&values, None, None)?;
            }
        }
        writer.close()?;
    }
    group.close().map(drop)
}

fn io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => {
            cause.downcast::<io::Error>().map_or_else(io::Error::other, |cause| *cause)
        }
        other => io::Error::other(other),
    }
}
