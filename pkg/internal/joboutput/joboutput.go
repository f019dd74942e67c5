// Package joboutput lets package typed report an output to package client without adding to the public API.
package joboutput

import "errors"

// ErrUnencodable is returned for a job that has succeeded, but whose output cannot be encoded. The job is acknowledged,
// and its status has a ResultError.
var ErrUnencodable = errors.New("cannot encode the output as JSON")
