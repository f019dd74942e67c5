// Package typed parses and formats the values that people type: durations, sizes, rates, times, time zones, numbers and
// choices. Every flag, environment variable, header, option and file uses it, so that all accept the same forms, which
// docs/reference/value-formats.md lists. Each Parse function accepts the output of the corresponding Format function.
//
// Parsers ignore surrounding white space and, unless it is ambiguous, case. Their errors contain only the cause and the
// remedy. The caller adds the setting's name, the value and an error code.
package typed
