// Package options generates the code and the documentation of the queue options from protocol.OptionDefinitions. Its
// test fails if a generated file is out of date.
//
// It imports neither a service nor the Go SDK, so it runs while they still lack the fields of a new option.
package options
