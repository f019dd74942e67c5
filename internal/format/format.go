// Package format defines the format level: one number that describes everything that Waybill's
// services store or exchange.
package format

// Level is a format level. The first level is 1.
type Level int
