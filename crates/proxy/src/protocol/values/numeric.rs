//! Converts finite `numeric` values, whose binary digits have the base 10,000. Pure.

use crate::protocol::wire::Reader;

const BASE: u16 = 10_000;
const BASE_DIGITS: usize = 4;
const NEGATIVE: u16 = 0x4000;

/// The largest display scale.
const MAX_SCALE: u16 = 0x3fff;

/// Limits the text that a few bytes of input can yield.
const MAX_WEIGHT: i32 = 256;

pub(super) fn to_text(value: &[u8]) -> Option<String> {
    let mut reader = Reader(value);
    let (count, weight) = (reader.u16()?, i32::from(reader.u16()?.cast_signed()));
    let (sign, scale) = (reader.u16()?, i32::from(reader.u16()?));
    let digits = (0..count).map(|_| reader.u16().filter(|it| *it < BASE));
    let digits: Vec<u16> = digits.collect::<Option<_>>()?;
    let is_usual = matches!(sign, 0 | NEGATIVE) && weight.max(scale / 4) <= MAX_WEIGHT;
    reader.finish(()).filter(|()| is_usual)?;
    let group = |power: i32| {
        let digit = usize::try_from(weight - power)
            .ok()
            .and_then(|it| digits.get(it));
        format!("{:04}", digit.unwrap_or(&0))
    };
    let whole: String = (0..=weight).rev().map(group).collect();
    let whole = Some(whole.trim_start_matches('0')).filter(|it| !it.is_empty());
    // The server also drops the digits beyond the scale.
    let mut fraction: String = (1..=(scale + 3) / 4).map(|it| group(-it)).collect();
    fraction.truncate(scale as usize);
    let (minus, point) = (
        if sign == NEGATIVE { "-" } else { "" },
        if scale > 0 { "." } else { "" },
    );
    Some(format!("{minus}{}{point}{fraction}", whole.unwrap_or("0")))
}

pub(super) fn write_binary(text: &str, out: &mut Vec<u8>) -> Option<()> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let padding = |part: &str| "0".repeat(part.len().next_multiple_of(BASE_DIGITS) - part.len());
    let padded = [&padding(whole), whole, fraction, &padding(fraction)].concat();
    padded.bytes().all(|it| it.is_ascii_digit()).then_some(())?;
    let number = |group: &[u8]| {
        group
            .iter()
            .fold(0, |all, it| all * 10 + u16::from(it - b'0'))
    };
    let mut digits: Vec<u16> = padded.as_bytes().chunks(BASE_DIGITS).map(number).collect();
    while digits.pop_if(|it| *it == 0).is_some() {}
    let zeros = digits.iter().take_while(|it| **it == 0).count();
    let weight = if digits.is_empty() {
        0
    } else {
        i16::try_from(whole.len().div_ceil(BASE_DIGITS)).ok()? - 1 - i16::try_from(zeros).ok()?
    };
    let header = [
        u16::try_from(digits.len() - zeros).ok()?,
        weight.cast_unsigned(),
        if unsigned == text { 0 } else { NEGATIVE },
        u16::try_from(fraction.len())
            .ok()
            .filter(|it| *it <= MAX_SCALE)?,
    ];
    out.extend(
        header
            .iter()
            .chain(&digits[zeros..])
            .flat_map(|it| it.to_be_bytes()),
    );
    Some(())
}
