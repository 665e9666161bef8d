//! Numbers that prove themselves: of books and of credit cards.

use std::sync::LazyLock;

use regex::Regex;

static CREDIT_CARD: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = concat!(
        r"^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}",
        r"|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35[0-9]{3})[0-9]{11})$"
    );
    Regex::new(pattern).expect("a pattern of ours, which a test compiles")
});

fn digits_of(text: &str) -> String {
    text.chars()
        .filter(|character| !character.is_whitespace() && *character != '-')
        .collect()
}

pub(super) fn is_isbn10(text: &str) -> bool {
    let text = digits_of(text);
    let value = |(index, digit): (usize, u8)| match digit {
        b'0'..=b'9' => Some(u32::from(digit - b'0')),
        b'X' if index == 9 => Some(10),
        _ => None,
    };
    let digits: Option<Vec<u32>> = text.bytes().enumerate().map(value).collect();
    digits.is_some_and(|digits| {
        let sum: u32 = digits
            .iter()
            .zip(1..)
            .map(|(digit, weight)| digit * weight)
            .sum();
        digits.len() == 10 && sum.is_multiple_of(11)
    })
}

pub(super) fn is_isbn13(text: &str) -> bool {
    let text = digits_of(text);
    let digits = text
        .bytes()
        .map(|digit| u32::from(digit.wrapping_sub(b'0')));
    let sum: u32 = digits
        .zip([1, 3].into_iter().cycle())
        .map(|(digit, weight)| digit * weight)
        .sum();
    text.len() == 13 && text.bytes().all(|byte| byte.is_ascii_digit()) && sum.is_multiple_of(10)
}

/// Luhn's rule over the digits, whatever stands between them.
pub(super) fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let doubled = |(index, digit): (usize, u8)| {
        let digit = u32::from(digit - b'0') * if index % 2 == 1 { 2 } else { 1 };
        digit / 10 + digit % 10
    };
    let sum: u32 = digits.bytes().rev().enumerate().map(doubled).sum();
    CREDIT_CARD.is_match(&digits) && sum.is_multiple_of(10)
}
