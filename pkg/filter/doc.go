// Package filter implements the language that selects the topic messages delivered to an observer
// (a durable topic subscriber). A filter is a JSON object that is evaluated against a document. The
// document's top-level fields, called roots, are input, output, error, caller and metadata.
//
//	{"input.priority": {"$eq": "high"}, "input.items": {"$any": {"@.qty": {"$gt": 8}}}}
//
// A filter is compiled once and evaluated without decoding the document. A payload is indexed at
// most once, on first use, and its strings and numbers are compared in place. The language is
// specified in docs/reference/filters.md.
package filter
