// Package deploy checks the Dockerfile, the Compose files and the Helm chart without a container
// engine. It renders them with docker-compose and helm, and runs the containers' commands and health
// checks as local processes. Run it with `make test-deploy`.
package deploy
