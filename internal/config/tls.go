package config

// caKey returns the ca_file key, which every broker that supports TLS accepts.
func caKey() Key {
	return Key{
		Name: "ca_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM file with CA certificates to trust in addition to the system's.",
	}
}

// clientCertKey returns the cert_file key, which every broker that supports TLS accepts.
func clientCertKey() Key {
	return Key{
		Name: "cert_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of a PEM client certificate. It is the login if the URL has no credentials. Requires key_file and a TLS URL.",
	}
}

// privateKeyKey returns the key_file key, which accompanies cert_file.
func privateKeyKey() Key {
	return Key{
		Name: "key_file", Check: NotEmpty,
		Doc: "Path, on the routers' hosts, of the unencrypted PEM private key of cert_file.",
	}
}
