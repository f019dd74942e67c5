package config

// caKey returns the ca_file key, which every broker that supports TLS accepts.
func caKey() Key {
	return Key{
		Name: "ca_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM file with CA certificates to trust in addition to the system's.",
	}
}
