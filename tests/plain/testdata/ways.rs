//! Rust's ways. See ../doc.go for the protocol.
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::{thread, time::Duration};

fn perform(way: &str, src: &str, dst: &str, request: &str) -> io::Result<()> {
    match way {
        "whole" | "write" => return fs::write(dst, fs::read(src)?),
        "copy" => return fs::copy(src, dst).map(drop),
        "pieces" => {
            let text = fs::read_to_string(src)?;
            let (first, rest) = text.split_once(' ').unwrap();
            return match rest.strip_suffix('\n') {
                Some(rest) => writeln!(File::create(dst)?, "{} {}", first, rest),
                None => write!(File::create(dst)?, "{} {}", first, rest),
            };
        }
        _ => {}
    }
    let mut source = File::options().read(true).write(!request.is_empty()).open(src)?;
    if !request.is_empty() {
        writeln!(source, "{}", request)?;
    }
    let mut out = File::create(dst)?;
    match way {
        "stream" => return io::copy(&mut source, &mut out).map(drop),
        "lines" => {}
        _ => writeln!(out, "open")?,
    }
    loop {
        for line in BufReader::new(&source).lines() {
            let line = line? + "\n";
            out.write_all(line.as_bytes())?;
            if line == "end\n" {
                return Ok(());
            }
        }
        if way != "reread" {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn main() {
    for call in io::stdin().lock().lines() {
        let call = call.unwrap();
        let fields: Vec<_> = call["rust-".len()..].split('\t').collect();
        match perform(fields[0], fields[1], fields[2], fields[3]) {
            Ok(()) => println!("ok"),
            Err(error) => println!("{}", error),
        }
    }
}
