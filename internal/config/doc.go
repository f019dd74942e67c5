// Package config defines the configuration keys of a mesh, with their defaults and bounds, and
// reads them from files, environment variables and JSON documents.
//
// A Document holds the explicitly set keys. Check validates a Document and applies the defaults.
// File parsing, environment variable names and the JSON Schema all derive from one table of keys,
// so they cannot diverge.
package config
