//! Logical types: Avro's, and their equivalents in Kafka Connect and Debezium.

use arrow_schema::{DataType, TimeUnit};
use strandline_registry::avro::{Kind, Type};

use crate::decoded::Decoded;
use crate::texts::{moment, nanos, time_of_day};
use strandline_columns::types::MAX_DIGITS;

/// A logical type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Logical {
    Date,
    Time(TimeUnit),
    Timestamp {
        unit: TimeUnit,
        is_utc: bool,
    },
    Decimal {
        precision: i64,
        scale: i64,
    },
    /// A UUID stored as 16 fixed bytes.
    Uuid,
}

impl Logical {
    /// Returns an Avro type's logical type. As the Avro specification requires, a logical type that is invalid for its
    /// underlying type is ignored.
    pub(crate) fn of_avro(avro_type: &Type) -> Option<Logical> {
        use TimeUnit::{Microsecond, Millisecond, Nanosecond};
        if avro_type.properties.is_empty() {
            return None;
        }

        let logical = match avro_type.logical() {
            Some("date") => Logical::Date,
            Some("time-millis") => Logical::Time(Millisecond),
            Some("time-micros") => Logical::Time(Microsecond),
            Some("timestamp-millis") => Logical::Timestamp { unit: Millisecond, is_utc: true },
            Some("timestamp-micros") => Logical::Timestamp { unit: Microsecond, is_utc: true },
            Some("timestamp-nanos") => Logical::Timestamp { unit: Nanosecond, is_utc: true },
            Some("local-timestamp-millis") => Logical::Timestamp { unit: Millisecond, is_utc: false },
            Some("local-timestamp-micros") => Logical::Timestamp { unit: Microsecond, is_utc: false },
            Some("local-timestamp-nanos") => Logical::Timestamp { unit: Nanosecond, is_utc: false },
            Some("uuid") => Logical::Uuid,
            Some("decimal") => Logical::Decimal {
                precision: avro_type.number("precision")?,
                scale: avro_type.number("scale").unwrap_or(0),
            },
            _ => Logical::of_connect(avro_type.properties.get("connect.name")?.as_str()?)?,
        };

        let fits = match (logical, &avro_type.kind) {
            (Logical::Date | Logical::Time(Millisecond), kind) => matches!(kind, Kind::Int),
            (Logical::Time(_) | Logical::Timestamp { .. }, kind) => matches!(kind, Kind::Long),
            (Logical::Uuid, Kind::Fixed(fixed)) => fixed.size == 16,
            (Logical::Decimal { precision, scale }, Kind::Bytes | Kind::Fixed(_)) => {
                precision > 0 && scale <= precision
            }
            _ => false,
        };
        fits.then_some(logical)
    }

    /// Returns the temporal type for a Kafka Connect or Debezium schema name.
    pub(crate) fn of_connect(name: &str) -> Option<Logical> {
        use TimeUnit::{Microsecond, Millisecond, Nanosecond};
        Some(match name {
            "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date" => Logical::Date,
            "io.debezium.time.Time" | "org.apache.kafka.connect.data.Time" => Logical::Time(Millisecond),
            "io.debezium.time.MicroTime" => Logical::Time(Microsecond),
            "io.debezium.time.NanoTime" => Logical::Time(Nanosecond),
            "io.debezium.time.Timestamp" => Logical::Timestamp { unit: Millisecond, is_utc: false },
            "io.debezium.time.MicroTimestamp" => Logical::Timestamp { unit: Microsecond, is_utc: false },
            "io.debezium.time.NanoTimestamp" => Logical::Timestamp { unit: Nanosecond, is_utc: false },
            "org.apache.kafka.connect.data.Timestamp" => Logical::Timestamp { unit: Millisecond, is_utc: true },
            _ => return None,
        })
    }

    /// Returns the Arrow column type. Decimals are limited to 38 digits, the most that Polars and DuckDB support.
    pub(crate) fn column(self) -> DataType {
        match self {
            Logical::Date => DataType::Date32,
            Logical::Time(TimeUnit::Millisecond) => DataType::Time32(TimeUnit::Millisecond),
            Logical::Time(unit) => DataType::Time64(unit),
            Logical::Timestamp { unit, is_utc } => DataType::Timestamp(unit, is_utc.then(|| "UTC".into())),
            Logical::Decimal { precision, scale } if scale.unsigned_abs() <= u64::from(MAX_DIGITS) => {
                let digits = precision.saturating_sub(scale.min(0)).clamp(scale.max(1), MAX_DIGITS.into());
                DataType::Decimal128(digits as u8, scale.max(0) as i8)
            }
            Logical::Decimal { .. } | Logical::Uuid => DataType::Utf8,
        }
    }

    /// Formats a date, time or timestamp as a string.
    pub(crate) fn shown(self, number: i64) -> Decoded<String> {
        match self {
            Logical::Date => {
                let moment = moment(nanos(number, TimeUnit::Second) * 86_400)?;
                Ok(moment.split('T').next().unwrap_or_default().to_owned())
            }
            Logical::Time(unit) => Ok(time_of_day(nanos(number, unit))),
            Logical::Timestamp { unit, is_utc } => Ok(moment(nanos(number, unit))? + if is_utc { "Z" } else { "" }),
            Logical::Decimal { .. } | Logical::Uuid => Ok(number.to_string()),
        }
    }
}
