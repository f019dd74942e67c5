package cli

// shutDownSockets is never called, because nodes run only on Unix.
func shutDownSockets() {}
