// Package mesh provides the infrastructure shared by all services: the NATS connection, endpoints
// that are discoverable with NATS micro tools, requests to other services, and shutdown.
package mesh
