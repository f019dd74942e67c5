//go:build !integration

package cli_test

// excludedScripts names the scripts that run only with the build tag "integration". Each command
// starts a process, so `make test` has no time for all scripts. exec also depends on the speed
// of the machine.
var excludedScripts = []string{
	"all_executions", "audit", "backup", "completion", "confirm", "cron", "demo", "diagnose", "dlq_edit", "exec",
	"execution", "execution_signal", "execution_start", "execution_wait", "expiry", "filtered", "init", "json", "login", "message_ls", "names", "nats", "options",
	"order", "queue_control", "queue_names", "rate-limit", "results", "revoked_worker", "routes", "schedule", "secrets",
	"snooze", "subscriptions", "tasks", "team_operator", "team_schedules", "triage", "unique", "users", "watch",
}
