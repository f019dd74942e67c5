//go:build integration

package cli_test

// excludedScripts is empty, because the build tag "integration" selects every script.
var excludedScripts []string
