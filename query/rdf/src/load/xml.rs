//! Prepares XML for the RDF/XML parser, which lacks some duties of an XML processor.
//!
//! That parser accepts a truncated document, keeps carriage returns, expands entities without a limit, loses text around comments and
//! CDATA sections, and reports no line. This module reads the document first, and passes on one normalized event at a time.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read};

use hashbrown::HashMap;
use quick_xml::events::Event;

use crate::limits::{TEXT_BYTES_MAX, XML_NESTING_MAX};
use crate::{Error, Result};

pub(super) struct Normalizer<R> {
    reader: quick_xml::Reader<Tracked<R>>,
    /// The rest of the current event.
    output: io::Cursor<Vec<u8>>,
    /// The line and the column at which the current event starts.
    start: (u64, u64),
    follows_text: bool,
    depth: usize,
    has_root: bool,
    /// The expanded size of each entity.
    entities: HashMap<String, usize>,
    /// The expanded size of the input since the start of the last tag.
    expanded_bytes: usize,
}

/// An input that knows its line and column, and limits the size of an event.
struct Tracked<R> {
    input: BufReader<R>,
    position: (u64, u64),
    event_bytes: usize,
}

impl<R: Read> Normalizer<R> {
    pub(super) fn new(input: BufReader<R>) -> Self {
        let reader =
            quick_xml::Reader::from_reader(Tracked { input, position: (1, 1), event_bytes: 0 });
        let (output, follows_text, depth, has_root, entities, expanded_bytes) = Default::default();
        Self {
            reader,
            output,
            start: (1, 1),
            follows_text,
            depth,
            has_root,
            entities,
            expanded_bytes,
        }
    }

    /// Returns an error at the current event.
    pub(super) fn invalid(&self, reason: impl Display) -> Error {
        super::invalid(self.start.0, self.start.1, reason)
    }

    /// Returns the next event as XML, or `None` at the end.
    fn next_event(&mut self) -> Result<Option<String>> {
        let (mut buffer, input) = (Vec::new(), self.reader.get_mut());
        (self.start, input.event_bytes) = (input.position, 0);
        let event = self.reader.read_event_into(&mut buffer).map_err(|error| match error {
            _ if self.reader.get_ref().event_bytes > TEXT_BYTES_MAX => too_large(),
            quick_xml::Error::Io(error) => Error::External(error.into()),
            other => self.invalid(other),
        })?;
        // The reader has consumed the `<` of a tag together with the text before it.
        self.start.1 -= u64::from(
            std::mem::replace(&mut self.follows_text, matches!(event, Event::Text(_)))
                && self.start.1 > 1,
        );
        let text = str::from_utf8(&event).map_err(|_| self.invalid("the data is not UTF-8"))?;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let tag =
            |open: &str, close: &str| [open, &text.replace(['\n', '\t'], " "), close].concat();
        if let Event::Start(_) | Event::Empty(_) | Event::End(_) = event {
            (self.has_root, self.expanded_bytes) = (true, 0);
        }
        let xml = match event {
            Event::Start(_) if self.depth == XML_NESTING_MAX => {
                return Err(Error::Limit(format!("RDF/XML can nest {XML_NESTING_MAX} elements")));
            }
            Event::Start(_) => {
                self.depth += 1;
                tag("<", ">")
            }
            Event::End(_) => {
                self.depth = self.depth.saturating_sub(1);
                tag("</", ">")
            }
            Event::Empty(_) => tag("<", "/>"),
            Event::Decl(_) => tag("<?", "?>"),
            Event::DocType(_) => {
                self.declare_entities(&text).map(|()| ["<!DOCTYPE ", &text, ">"].concat())?
            }
            Event::Text(_) => text,
            Event::CData(_) => text.replace('&', "&amp;").replace('<', "&lt;"),
            Event::Comment(_) | Event::PI(_) => String::new(),
            Event::Eof if self.depth == 0 && self.has_root => return Ok(None),
            Event::Eof => return Err(self.invalid("the document is incomplete")),
        };
        self.count(&xml).map(|_| Some(xml))
    }

    /// Records the entities of a document type, which it splits as the RDF/XML parser does.
    fn declare_entities(&mut self, doctype: &str) -> Result<()> {
        for declaration in doctype.split('<').filter_map(|it| it.strip_prefix("!ENTITY")) {
            let declaration = declaration.trim_start().trim_start_matches('%').trim_start();
            let (name, value) =
                declaration.split_once(|it: char| it.is_ascii_whitespace()).unwrap_or_default();
            let bytes = self.count(value)?;
            let known = self.entities.entry_ref(name).or_default();
            *known = bytes.max(*known);
        }
        Ok(())
    }

    /// Counts the expanded size of some XML towards the limit, and returns it.
    fn count(&mut self, xml: &str) -> Result<usize> {
        let names = xml.split('&').skip(1).filter_map(|it| Some(it.split_once(';')?.0));
        let bytes = xml.len() + names.filter_map(|it| self.entities.get(it)).sum::<usize>();
        self.expanded_bytes += bytes;
        if self.expanded_bytes > TEXT_BYTES_MAX { Err(too_large()) } else { Ok(bytes) }
    }
}

impl<R: Read> Read for Normalizer<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.output.fill_buf()?.is_empty() {
            let Some(xml) = self.next_event().map_err(io::Error::other)? else { break };
            self.output = io::Cursor::new(xml.into_bytes());
        }
        self.output.read(out)
    }
}

impl<R: Read> Read for Tracked<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

impl<R: Read> BufRead for Tracked<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.event_bytes > TEXT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        for byte in &self.input.buffer()[..count] {
            let (line, column) = self.position;
            let starts_character = !(0x80..0xC0).contains(byte);
            self.position = if *byte == b'\n' {
                (line + 1, 1)
            } else {
                (line, column + u64::from(starts_character))
            };
        }
        self.event_bytes += count;
        self.input.consume(count);
    }
}

fn too_large() -> Error {
    Error::Limit(format!("a tag, text or entity in RDF/XML can have {} MiB", TEXT_BYTES_MAX >> 20))
}
