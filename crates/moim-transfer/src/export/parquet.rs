//! Converts rows from JSON Lines to Parquet.
//!
//! A Parquet file ends with an index of its row groups, so an interrupted one cannot be continued. The export therefore
//! collects its rows first. The conversion holds one row group in memory.
//!
//! A longer row gets a row group of its own. The library needs each value in memory, so this module builds the page of that
//! value in a temporary file. The page is not compressed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use moim_core::codec::Put as _;
use parquet::basic::{Compression, Encoding};
use parquet::column::writer::ColumnCloseResult;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, OffsetIndexBuilder};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde::Deserialize;

use crate::Job;
use crate::rows::scanner::split_row;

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

/// A row group ends when its lines have this many bytes. Unit tests use less.
const GROUP_BYTES: u64 = if cfg!(test) { 1 << 10 } else { 16 << 20 };

/// The position of the column `value`.
const VALUE_COLUMN: usize = 3;

/// The room for a page's header at the start of its temporary file.
const HEADER_BYTES_MAX: u64 = 64;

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

/// Writes the rows of a file as Parquet. Temporary files are in `directory`.
pub(super) fn convert(
    rows: &mut File,
    out: impl Write + Send,
    directory: &Path,
    job: &Job,
) -> io::Result<()> {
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
    let (mut rows, mut group, mut group_bytes) = (BufReader::new(rows), Vec::new(), 0);
    while done < total {
        job.interrupt.check().map_err(io::Error::other)?;
        let mut line = Vec::new();
        let mut bytes = (&mut rows).take(GROUP_BYTES).read_until(b'\n', &mut line)? as u64;
        let is_long = !line.ends_with(b"\n");
        if !is_long {
            group.push(serde_json::from_slice(&line)?);
            group_bytes += bytes;
        }
        if !group.is_empty() && (is_long || group_bytes >= GROUP_BYTES || done + bytes == total) {
            write_group(&mut writer, &mut std::mem::take(&mut group), None).map_err(io_error)?;
            group_bytes = 0;
        }
        if is_long {
            bytes += rows.skip_until(b'\n')? as u64;
            rows.seek(SeekFrom::Start(done))?;
            write_long_row(&mut writer, (&mut rows).take(bytes), directory)?;
        }
        done += bytes;
        job.progress.add(1, bytes);
        job.progress.set_position(done, total);
    }
    writer.into_inner().map_err(io_error)?.flush()
}

fn write_long_row<W: Write + Send>(
    writer: &mut SerializedFileWriter<W>,
    line: impl BufRead,
    directory: &Path,
) -> io::Result<()> {
    let mut page = tempfile::tempfile_in(directory)?;
    page.seek(SeekFrom::Start(HEADER_BYTES_MAX))?;
    let line = serde_json::from_str(&split_row(line, &page)?.rest)?;
    let end = page.stream_position()?;
    let header = page_header(u32::try_from(end - HEADER_BYTES_MAX).map_err(io::Error::other)?);
    let start = HEADER_BYTES_MAX - header.len() as u64;
    page.write_all_at(&header, start)?;
    let (offset, bytes) = (start.cast_signed(), (end - start).cast_signed());
    let metadata = ColumnChunkMetaData::builder(writer.schema_descr().column(VALUE_COLUMN))
        .set_compression(Compression::UNCOMPRESSED)
        .set_encodings(vec![Encoding::PLAIN, Encoding::RLE])
        .set_num_values(1)
        .set_data_page_offset(offset)
        .set_total_compressed_size(bytes)
        .set_total_uncompressed_size(bytes);
    let mut index = OffsetIndexBuilder::new();
    index.append_row_count(1);
    index.append_offset_and_size(offset, i32::try_from(bytes).map_err(io::Error::other)?);
    let chunk = ColumnCloseResult {
        bytes_written: end - start,
        rows_written: 1,
        metadata: metadata.build().map_err(io_error)?,
        bloom_filter: None,
        column_index: None,
        offset_index: Some(index.build()),
    };
    write_group(writer, &mut [line], Some((page, chunk))).map_err(io_error)
}

/// The bytes before the only value of a page: a `PageHeader` in Thrift's compact protocol, and the value's length.
fn page_header(value_bytes: u32) -> Vec<u8> {
    const NEXT_FIELD_IS_I32: u8 = 0x15;
    const FIELD_AFTER_NEXT_IS_STRUCT: u8 = 0x2c;
    const END_OF_STRUCT: u8 = 0;
    const DATA_PAGE: u64 = 0;
    const PLAIN: u64 = 0;
    const RLE: u64 = 3;
    let put_fields = |out: &mut Vec<u8>, numbers: &[u64]| {
        for number in numbers {
            out.push(NEXT_FIELD_IS_I32);
            // The zigzag encoding doubles a positive number.
            out.put_varint(2 * number);
        }
    };
    let (mut out, page_bytes) = (Vec::new(), u64::from(value_bytes) + 4);
    // The type of the page, and its size before and after compression.
    put_fields(&mut out, &[DATA_PAGE, page_bytes, page_bytes]);
    out.push(FIELD_AFTER_NEXT_IS_STRUCT);
    // The number of values, their encoding, and the encodings of the definition and repetition levels.
    put_fields(&mut out, &[1, PLAIN, RLE, RLE]);
    out.extend([END_OF_STRUCT; 2]);
    out.extend(value_bytes.to_le_bytes());
    out
}

/// Writes a row group. If there is a `value_page`, it replaces the values of the lines.
fn write_group<W: Write + Send>(
    writer: &mut SerializedFileWriter<W>,
    lines: &mut [Line],
    mut value_page: Option<(File, ColumnCloseResult)>,
) -> Result<(), ParquetError> {
    let mut group = writer.next_row_group()?;
    for (at, column) in COLUMNS.into_iter().enumerate() {
        if let Some((page, chunk)) = value_page.take_if(|_| at == VALUE_COLUMN) {
            group.append_column(&page, chunk)?;
            continue;
        }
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
