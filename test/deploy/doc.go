// Package deploy checks the Dockerfile, the Compose files and the Helm chart without a container
// engine. It renders them with docker-compose and helm, and runs the commands and health checks of the
// Compose files as local processes. Run it with `make test-deploy`. Package kubernetes installs the chart.
package deploy
