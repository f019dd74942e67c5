package main

import (
	"testing"

	"github.com/alecthomas/kong"
)

func TestFlags_RefuseEmptyList(t *testing.T) {
	for value, wantError := range map[string]bool{"": true, "example.com": false} {
		_, err := kong.Must(&flags{}, kong.Vars{"version": version}).Parse([]string{"--webhook-allow", value})
		if (err != nil) != wantError {
			t.Errorf("--webhook-allow %q: got %v, want an error: %t", value, err, wantError)
		}
	}
}
