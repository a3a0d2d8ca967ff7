//! Tests for reading the CSV dialects that people and spreadsheets write.

use arrow_array::Array;
use arrow_array::cast::AsArray;

use super::*;

type Read = Result<(Vec<(Option<String>, String)>, Vec<String>), String>;

fn read(text: &str, options: &CsvOptions) -> Read {
    let csv = Csv::inspect(Box::new(text.as_bytes()), options)?;
    let mut records = Vec::new();
    for batch in csv.records(Box::new(text.as_bytes()))? {
        let batch = batch.unwrap();
        let keys = batch.column(0).as_string::<i64>();
        let values = batch.column(1).as_string::<i64>();
        let key = |row| keys.is_valid(row).then(|| keys.value(row).to_owned());
        records.extend((0..batch.num_rows()).map(|row| (key(row), values.value(row).to_owned())));
    }
    assert_eq!(csv.record_count(), records.len() as u64);
    Ok((records, csv.notices.clone()))
}

fn values(text: &str) -> Vec<String> {
    let (records, notices) = read(text, &CsvOptions::default()).unwrap();
    assert_eq!(notices, Vec::<String>::new());
    records.into_iter().map(|(_, value)| value).collect()
}

#[test]
fn all_separator_dialects_produce_the_same_records() {
    let plain = "id,name,price,day\n007,\"A, B\",1.50,01/02/2024\n008,,12.25,\n";
    let expected = [
        r#"{"id":"007","name":"A, B","price":1.50,"day":"01/02/2024"}"#,
        r#"{"id":"008","name":null,"price":12.25,"day":null}"#,
    ];
    let semicolons = "id;name;price;day\n007;A, B;1,50;01/02/2024\n008;;12,25;\n";
    for text in [
        plain.to_owned(),
        plain.replace('\n', "\r\n"),
        plain.trim_end().to_owned(),
        format!("{plain}\n \n\n"),
        semicolons.to_owned(),
        semicolons.replace(';', "\t"),
        semicolons.replace(';', "|"),
        plain.replace("id,name,price,day", "id, name, price, day"),
        format!("sep=;\r\n{semicolons}"),
        semicolons.replace("day", "day;;").replace("2024", "2024;;").replace("25;", "25;;;"),
    ] {
        assert_eq!(values(&text), expected, "{text}");
    }
}

#[test]
fn line_breaks_in_cells_do_not_change_the_separator() {
    for address in ["Meier, Anna\nBerlin", "a, b\nc, d\ne, f\ng, h\ni", "a|b\nc|d\ne|f", "a,\n\nb,"] {
        for (separator, count) in [(";", 1), (";", 3), ("\t", 50), (";", 5_000)] {
            let text = format!("id;address;price\n{}", format!("1;\"{address}\";1,50\n").repeat(count));
            let row = format!(r#"{{"id":1,"address":{address:?},"price":1.50}}"#);
            assert_eq!(values(&text.replace(';', separator)), vec![row; count]);
        }
    }
}

#[test]
fn separator_detection_ignores_other_separator_in_quoted_cell() {
    for (own, other) in [(',', ';'), (';', ','), ('\t', '|')] {
        for (line, end) in [(0, ""), (0, "\n"), (1, "\n\n\n"), (2, "\r\n\r\n\r\n\r\n")] {
            let mut lines = ["a", "b", "c"].map(|cell| format!("{cell}{own}x"));
            lines[line] = format!("d{own}\"x{other}\"");
            let text = lines.join("\n") + end;
            assert_eq!(find_separator(text.as_bytes()), Ok(own as u8), "{text:?}");
        }
    }
}

#[test]
fn skipped_rows_and_ambiguous_columns_are_reported() {
    let text = "Sales of 2024;;\n\nshop;sum;note\nA;1.234;x\nB;5.678;y\n";
    let (records, notices) = read(text, &CsvOptions { key: Some("shop".to_owned()), ..CsvOptions::default() }).unwrap();
    assert_eq!(records[0], (Some("A".to_owned()), r#"{"shop":"A","sum":"1.234","note":"x"}"#.to_owned()));
    assert_eq!(
        notices,
        [
            "line 1 (\"Sales of 2024\") is above the header: it is not sent",
            "column \"sum\" is sent as text: 1.234 may be 1.234 or 1234; use --decimal to parse it as a number",
        ]
    );
    let comma = CsvOptions { decimal: Some(DecimalSeparator::Comma), ..CsvOptions::default() };
    assert_eq!(read(text, &comma).unwrap().0[1].1, r#"{"shop":"B","sum":5678,"note":"y"}"#);
}

#[test]
fn empty_rows_are_sent_or_reported() {
    assert_eq!(values("a\r\n1\r\n\"\"\r\n2\r\n"), [r#"{"a":1}"#, r#"{"a":null}"#, r#"{"a":2}"#]);
    for (text, expected) in [("a,b\n1,2\n,\n3,4\n,\n", "line 3 (and 1 more)"), ("a\n1\n\n2\n", "line 3")] {
        let (records, notices) = read(text, &CsvOptions::default()).unwrap();
        assert_eq!((records.len(), notices), (2, vec![format!("{expected} is not sent: it has no values")]));
    }
}

#[test]
fn short_rows_are_padded_with_nulls() {
    let expected = [r#"{"id":1,"name":"Ann","note":"new"}"#, r#"{"id":2,"name":"Bob","note":null}"#];
    for text in
        ["id;name;note\n1;Ann;new\n2;Bob\n", "id;name;note\n1;Ann;new\n2;Bob;", "id,name,note\n1,Ann,new\n2,Bob\n"]
    {
        assert_eq!(values(text), expected, "{text}");
    }
    // Decimal commas must not be mistaken for the separator.
    let prices = "id;name;a;b\n1;Ann;1,5;2,5\n2;Bob;1,5\n3;Eve\n";
    assert_eq!(values(prices)[1], r#"{"id":2,"name":"Bob","a":1.5,"b":null}"#);
}

#[test]
fn trailing_empty_cells_are_ignored() {
    let rows = ["1,a", "2,5", ",kg", "Total,7", "-,-", "x,"];
    let options = CsvOptions { separator: Some(b','), ..CsvOptions::default() };
    for number in 0..rows.len().pow(4) {
        let lines = [0, 1, 2, 3].map(|place| rows[number / rows.len().pow(place) % rows.len()]);
        let with = |end: &str| read(&format!("id,name\n{}{end}", lines.join(end)), &options);
        assert_eq!(with(",,\n"), with("\n"), "{lines:?}");
    }
}

#[test]
fn a_first_row_with_a_number_is_not_a_row_of_units() {
    for first_row in ["Ground,12,3", "Basement,-1,", "Ground,none,3"] {
        let text = format!("floor,rooms,area\n{first_row}\n1,20,4\n2,18,5\n3,9,2\n");
        assert_eq!(read(&text, &CsvOptions::default()).unwrap().0.len(), 4, "{first_row}");
    }
}

#[test]
fn unit_and_total_rows_are_skipped() {
    let rows = "1,160,50.5\n2,170,60\n";
    let expected = [r#"{"id":1,"height":160,"weight":50.5}"#, r#"{"id":2,"height":170,"weight":60}"#];
    for (text, line, cell) in [
        (format!("id,height,weight\n,cm,kg\n{rows}"), 2, "\"cm\" in column \"height\""),
        (format!("id,height,weight\nno,cm,kg\n{rows}"), 2, "\"no\" in column \"id\""),
        (format!("id,height,weight\n,-,\n{rows}"), 2, "\"-\" in column \"height\""),
        (format!("id,height,weight\n-,cm,kg\n{rows}"), 2, "\"cm\" in column \"height\""),
        (format!("id,height,weight\n{rows}Total,,110.5\n"), 4, "\"Total\" in column \"id\""),
        (format!("id,height,weight\n{rows}\nAll,330,110.5\n"), 5, "\"All\" in column \"id\""),
    ] {
        let (records, notices) = read(&text, &CsvOptions::default()).unwrap();
        assert_eq!(records.into_iter().map(|(_, value)| value).collect::<Vec<_>>(), expected, "{text}");
        let [notice] = &notices[..] else { panic!("{notices:?}") };
        assert!(notice.starts_with(&format!("line {line} is not sent: it has {cell}")), "{notice}");
    }
    let (records, notices) = read("city,temp\nname,\u{b0}C\nOslo,5\nRome,20\n", &CsvOptions::default()).unwrap();
    assert_eq!((records.len(), notices.len(), &*records[0].1), (2, 1, r#"{"city":"Oslo","temp":5}"#));
    // A single word in the first row may be data rather than a unit.
    let (records, notices) = read("who,price\nAnn,free\nBob,5\nEve,20\n", &CsvOptions::default()).unwrap();
    assert_eq!((records.len(), &*records[1].1), (3, r#"{"who":"Bob","price":"5"}"#));
    assert_eq!(notices, ["column \"price\" is sent as text: \"free\" in line 2 is not a number"]);
    let dates = "day,sales\n2026-01-01,5\n2026-01-02,7\nTotal,12\nSum,12\n";
    let (records, notices) = read(dates, &CsvOptions::default()).unwrap();
    assert_eq!((records.len(), notices.len(), &*records[1].1), (2, 2, r#"{"day":"2026-01-02","sales":7}"#));
    let text = CsvOptions { text_columns: vec!["day".to_owned()], ..CsvOptions::default() };
    assert_eq!(read(dates, &text).unwrap().0[2].1, r#"{"day":"Total","sales":12}"#);
    // A last row is kept if its column contains other words too.
    let (records, notices) = read("id,sales\n1,5\nA,7\n2,8\n3,9\nB,12\n", &CsvOptions::default()).unwrap();
    assert_eq!(records.len(), 5);
    assert_eq!(notices, ["column \"id\" is sent as text: \"A\" in line 3 is not a number"]);
}

#[test]
fn a_total_with_a_label_in_a_text_column_is_skipped_if_it_has_a_sum() {
    let shops = "shop,sales,price\nA,5,1.5\nB,7,2.5\n";
    for (footer, count) in [
        ("Total,12,4\n", 2),
        ("GRAND TOTAL:,12,2\n", 2),
        ("Subtotal,12,\nTotal,12,\n", 2),
        ("Total,12,\nSource: survey,,\n", 3),
        // These are shops.
        ("Total,9,3\n", 3),
        ("C,12,4\n", 3),
        ("Total,12,4\nD,1,1\n", 4),
    ] {
        let (records, notices) = read(&format!("{shops}{footer}"), &CsvOptions::default()).unwrap();
        assert_eq!(records.len(), count, "{footer}");
        assert_eq!(notices.len(), 2 + footer.lines().count() - count, "{notices:?}");
    }

    let keeps_footer = CsvOptions { skip_footer: Some(0), ..CsvOptions::default() };
    assert_eq!(read(&format!("{shops}Total,12,4\n"), &keeps_footer).unwrap().0.len(), 3);
}

#[test]
fn row_with_unusual_id_is_kept_at_any_position() {
    for (id, line) in
        ["C536379", "INV-7", "a1", "SW1A 1AA"].into_iter().flat_map(|id| (0..5).map(move |line| (id, line)))
    {
        let mut rows = ["1,tea,2"; 5].map(str::to_owned);
        rows[line] = format!("{id},cake,-1");
        let text = format!("invoice,item,count\n{}\n", rows.join("\n"));
        assert_eq!(read(&text, &CsvOptions::default()).unwrap().0.len(), 5, "{id} in row {line}");
    }
}

#[test]
fn text_in_numeric_column_is_reported_with_its_line() {
    let (records, notices) = read("id,house\n1,5\n2,7\n3,12a\n4,9\n5,n/a\n6,1\n", &CsvOptions::default()).unwrap();
    assert_eq!(records[2].1, r#"{"id":3,"house":"12a"}"#);
    assert_eq!(notices, ["column \"house\" is sent as text: \"12a\" in line 4 is not a number"]);
    let (records, notices) = read("id,x\n1,1.5\n2,n/a\n3,\n4,-\n", &CsvOptions::default()).unwrap();
    assert_eq!(records[1].1, r#"{"id":2,"x":null}"#);
    let notice = "column \"x\": \"n/a\" in line 3 (and 1 more) is sent as null; use --text \"x\" to keep the text";
    assert_eq!(notices, [notice]);
}

#[test]
fn line_ending_style_does_not_affect_records_or_notices() {
    for text in ["id,house\n1,5\n\n2,\"7\"\n3,12a\n4,9\n5,2\n6,1\n", "a\n1\n2", "a\n1\n\n2\n", "a,b\n1,2,3\n4,5\n"] {
        let with = |end| read(&text.replace('\n', end), &CsvOptions::default());
        assert_eq!((with("\r\n"), with("\r")), (with("\n"), with("\n")));
    }
}

#[test]
fn invalid_table_errors_include_line_and_remedy() {
    for (text, expected) in [
        ("a,b\n1,2,3\n4,5\n", "line 2 has 3 cells, but the table has 2 columns: quote values that contain ','"),
        ("a,b\n1,x\n2,\"open\n3,y\n", "line 3 has a quotation mark that is never closed"),
        ("a,b\n\"1,x\n2,y", "line 2 has a quotation mark that is never closed"),
        ("a,a\n1,2\n", "line 1 has two columns with the name \"a\""),
        ("1,2\n3,4\n", "line 1 has numbers instead of column names"),
        ("a,,c\n1,2,3\n", "column 2 has a value (\"2\" in line 2) but no name"),
        ("id;name,first\n1;Smith,Ann\n", "its separator may be ',' or ';'"),
        ("", "it has no header line"),
    ] {
        let error = read(text, &CsvOptions::default()).unwrap_err();
        assert!(error.starts_with(expected), "{text:?}: {error}");
    }
    assert_eq!(values("a,b\n1,\"x\ny\"\n2,\"cut\n").len(), 2);
    let none = CsvOptions { header: Some(0), ..CsvOptions::default() };
    assert_eq!(read("1,x\n3,y\n", &none).unwrap().0[0].1, r#"{"column1":1,"column2":"x"}"#);
    let third = CsvOptions { header: Some(3), ..CsvOptions::default() };
    assert_eq!(read("x,y\nz,1\na,b\n3,4\n", &third).unwrap().0, [(None, r#"{"a":3,"b":4}"#.to_owned())]);
    assert_eq!(values(",a\n0,x\n1,y\n")[1], r#"{"column1":1,"a":"y"}"#);
}

#[test]
fn total_row_label_may_contain_a_digit() {
    let (records, notices) = read("id,sales\n1,5\n2,7\nQ1 Total,12\n", &CsvOptions::default()).unwrap();
    assert_eq!((records.len(), notices.len()), (2, 1));
}

#[test]
fn text_after_a_closing_quotation_mark_is_reported() {
    for (rows, line) in
        [("1\t\"Weird Al\n2\t12\" single\n", 3), ("1\t\"Hi\" he said\n", 2), ("1\t\"a \\\"b\\\"\"\n", 2)]
    {
        let (_, notices) = read(&format!("id\ttitle\n{rows}"), &CsvOptions::default()).unwrap();
        assert!(notices[0].starts_with(&format!("line {line} has text after a closing")), "{notices:?}");
    }
}
