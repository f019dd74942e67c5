//go:build integration

package harness

const routerShards = 16

// Size returns its first argument in `make test`, and its second with the build tag "integration".
func Size(_, full int) int { return full }
