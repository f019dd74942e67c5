// Package skew tests that the working tree and the baseline release work together: their services,
// SDKs, CLIs, wire formats and stored data. Run it with `make test-skew`.
package skew
