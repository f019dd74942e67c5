package cli

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"
)

const description = "Run and operate a Waybill message queue mesh."

// commandGroups are the sections of the top-level help.
var commandGroups = []kong.Group{
	{Key: "run", Title: "Run a mesh:"},
	{Key: "messages", Title: "Publish and consume:"},
	{Key: "manage", Title: "Manage:"},
	{Key: "operate", Title: "Operate:"},
	{Key: optionsGroup, Title: "Queue options (an omitted option keeps the value that the queue has stored):"},
	{Key: loginGroup, Title: "Login and TLS flags:"},
}

// helpFooter ends the top-level help.
const helpFooter = `Commands connect to the mesh at --nats. Only init, up, nats, demo,
observer match, broker capabilities, config check, config schema and
relay --print-schema work without a running mesh. For a stopped mesh, use
config --data DIR and restore --data DIR.

Terms:
  mesh          one deployment of Waybill's services, connected through NATS
  application   a named set of jobs and stages, which an SDK declares
  execution     one run of a pipeline, with its own isolated queues
  route         a queue of an execution; that of a stage is APPLICATION.STAGE
  named queue   a mesh-wide queue of jobs, which are messages for a function
  observer      a topic subscriber with its own durable queue
  builtin       the default broker, which stores messages in NATS

Queue names, as printed by queue ls or in short form:
  /queue/EXECUTION/ROUTE or EXECUTION/ROUTE    an execution's queue
  /jobs/NAME or NAME                           a named queue
  TOPIC::observer:ID                           an observer's queue
  TOPIC::@GROUP                                a consumer group's queue

Exit codes:
  0  success
  1  failure (observer match: no match; config diff: differences found)
  2  invalid usage, name or configuration
  3  rejected by the mesh
  4  mesh or service unavailable; any output is partial
  5  timed out; the operation may have taken effect
  6  not found
  7  the demo's totals differ
  8  reconcile is inconclusive
  9  the cluster is not healthy
 10  the execution failed, or is idle with failed items
 11  the execution was cancelled
`

// printHelp prints the help of the selected command, or the top-level help.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	if selected := ctx.Selected(); selected != nil {
		selected.Group = nil // so that its subcommands are listed under "Commands:", not under the group's title
		return kong.DefaultHelpPrinter(options, ctx)
	}
	if err := kong.DefaultHelpPrinter(options, ctx); err != nil {
		return err
	}
	_, err := fmt.Fprint(ctx.Stdout, "\n", helpFooter)
	return err
}

// examples holds the examples that --help shows for each command. A test checks that every command
// has examples and that they parse.
var examples = map[string]string{
	"init": "waybill init --dir /etc/waybill --host mq.example.com --host 10.0.0.5\nwaybill init --dir /etc/waybill --renew-certificate\nwaybill init --dir /etc/waybill --reset-admin",
	"up":   "waybill up\nwaybill up --data /var/lib/waybill --listen 127.0.0.1:4222 --http 127.0.0.1:8000\nwaybill up --sync 2m\nwaybill up --config /etc/waybill/waybill.yaml",
	"nats": "waybill nats --data /var/lib/waybill\nwaybill nats --config /etc/waybill/waybill.yaml",
	"demo": "waybill demo\nwaybill demo ./src ./docs\nwaybill demo --cluster",

	"pub queue": "waybill pub queue run-1/parse hello\necho hello | waybill pub queue run-1/parse - --header kind=greeting\nwaybill pub queue run-1 parse hello --dedup-id order-7 --delay 5m\nwaybill pub queue run-1/index doc-7 --unique-key doc-7 --replace --delay 30s",
	"pub topic": "waybill pub topic orders.created '{\"order\": 7}'",
	"work":      "waybill work run-1/parse\nwaybill work run-1/parse --exec './parse.sh' --concurrency 4 --max-retries 5 --backoff 500ms\nwaybill work run-1 parse --count 1 --json\nwaybill work --function text::upper --exec 'tr a-z A-Z'",
	"observe":   "waybill observe orders.created --id billing --exec './bill.sh'\nwaybill observe orders.created --consumer-group mailers\nwaybill observe orders.created --ephemeral",
	"call":      "waybill call text::upper hello",
	"pub job":   "waybill pub job default text::upper '{\"text\": \"a\"}'\nwaybill pub job turns harness::turn '{\"session_id\": \"s1\"}' --receipt r-1 --namespace app",

	"observer match": "waybill observer match --filter urgent.json --document '{\"input\": {\"priority\": \"low\"}}' --explain",

	"observer ls":     "waybill observer ls\nwaybill observer ls orders.created --orphans",
	"observer show":   "waybill observer show orders.created::observer:billing",
	"observer expire": "waybill observer expire orders.created::observer:billing",
	"observer rm":     "waybill observer rm orders.created::observer:billing",

	"webhook add":    "waybill webhook add parser http://127.0.0.1:9000/parse --queue run-1/parse\nwaybill webhook add mail https://mail.example/hook --topic orders.created\nwaybill webhook add bills https://bills.example/hook --topic orders.paid --secret '{file:bills}'",
	"webhook ls":     "waybill webhook ls",
	"webhook show":   "waybill webhook show parser",
	"webhook rotate": "waybill webhook rotate parser",
	"webhook rm":     "waybill webhook rm parser",

	"relay":        "waybill relay --database postgres://relay@db.example.com/shop\nwaybill relay --database 'postgres://relay:{file:password}@db.example.com/shop' --database-secrets /run/secrets\nwaybill relay --print-schema > outbox.sql",
	"schedule add": "waybill schedule add nightly '30 2 * * *' --queue reports/build --time-zone Europe/Berlin\nwaybill schedule add heartbeat '*/10 * * * * *' ping --topic heartbeats\nwaybill schedule add cleanup @hourly '{\"days\": 30}' --queue default --function files::clean --replace",
	"schedule ls":  "waybill schedule ls\nwaybill schedule ls --json",
	"schedule rm":  "waybill schedule rm nightly",

	"schedule show":    "waybill schedule show shop.clean_up",
	"schedule pause":   "waybill schedule pause shop.clean_up",
	"schedule resume":  "waybill schedule resume shop.clean_up",
	"schedule trigger": "waybill schedule trigger nightly\nwaybill schedule trigger nightly --id incident-42",

	"user add":         "waybill user add ops --role operator\nwaybill user add shop-worker --role worker --application shop\nwaybill user add parser --role worker --execution run-1 --topic orders.created --expires 720h\nwaybill user add mailer --role worker --queue mails --external",
	"user ls":          "waybill user ls",
	"user limits":      "waybill user limits parser\nwaybill user limits parser workers=5000 connections=5000",
	"user rotate":      "waybill user rotate parser --grace 1h",
	"user rm":          "waybill user rm parser",
	"user permissions": "waybill user permissions parser\nwaybill user permissions parser --role worker --execution run-1",

	"queue ls":             "waybill queue ls\nwaybill queue ls --execution run-1 --watch",
	"queue define":         "waybill queue define mails --queue-concurrency 4 --max-retries 5\nwaybill queue define turns --group-field session_id\nwaybill queue define turns --options turns.json\nwaybill queue define '*/parse' --timeout 5m --backoff 500ms\nwaybill queue define orders.created::@mailers --reset rate-limit",
	"queue show":           "waybill queue show turns\nwaybill queue show run-1/parse",
	"queue options":        "waybill queue options shop.send\nwaybill queue options '*/shop.parse' --json",
	"queue stages":         "waybill queue stages",
	"queue rm":             "waybill queue rm mails\nwaybill queue rm mails --purge\nwaybill queue rm '*/shop.parse'",
	"worker ls":            "waybill worker ls\nwaybill worker ls --watch",
	"worker subscriptions": "waybill worker subscriptions --execution run-1",

	"dlq ls":      "waybill dlq ls\nwaybill dlq ls run-1/parse --limit 10\nwaybill dlq ls orders.created::observer:billing --json\nwaybill dlq ls --cause 6d10ee7ef918 --since 2h\nwaybill dlq ls --search ORD-1042",
	"dlq causes":  "waybill dlq causes\nwaybill dlq causes run-1/parse --since 2h\nwaybill dlq causes --filter '{\"input.total\":{\"$gt\":500}}'",
	"dlq export":  "waybill dlq export --cause 6d10ee7ef918 --output incident.jsonl\nwaybill dlq export run-1/parse --since 2h",
	"dlq show":    "waybill dlq show 01a22903-c22f-72ef-812a-e20f3ee053c3",
	"dlq edit":    "waybill dlq edit 01a22903-c22f-72ef-812a-e20f3ee053c3 --payload fixed.json --dry-run\nwaybill dlq edit 01a22903-c22f-72ef-812a-e20f3ee053c3 --patch '[{\"op\":\"replace\",\"path\":\"/amount\",\"value\":5}]' --redrive",
	"dlq redrive": "waybill dlq redrive 01a22903-c22f-72ef-812a-e20f3ee053c3\nwaybill dlq redrive run-1/parse\nwaybill dlq redrive --all\nwaybill dlq redrive --cause 3f9a1c07be52 --dry-run\nwaybill dlq redrive --cause 3f9a1c07be52 --rate 200 --limit 1000 --detach",
	"dlq discard": "waybill dlq discard run-1/parse\nwaybill dlq discard --all --yes\nwaybill dlq discard --error 'invalid address' --until 24h",

	"task ls":     "waybill task ls\nwaybill task ls --watch",
	"task show":   "waybill task show k7c2mq4xne\nwaybill task show k7c2mq4xne --follow",
	"task pause":  "waybill task pause k7c2mq4xne",
	"task resume": "waybill task resume k7c2mq4xne\nwaybill task resume k7c2mq4xne --rate 500 --max-failed 100",
	"task cancel": "waybill task cancel k7c2mq4xne",

	"execution start":  "waybill execution start parse a.txt b.txt --final report --result\nwaybill execution start rag.fetch '{\"url\": \"https://example.com/\"}' --final rag.report --deadline 1h\nwaybill execution start --input files.jsonl --id nightly-0412",
	"execution result": "waybill execution result run-1 --max-wait 10m",
	"execution input":  "waybill execution input run-1 > input.jsonl",
	"execution skip":   "waybill execution skip run-1 01a22903-c22f-72ef-812a-e20f3ee053c3\nwaybill execution skip run-1 --all",
	"execution signal": "waybill execution signal run-1 approval\nwaybill execution signal run-1 review '{\"approved\": false}'",
	"execution rerun":  "waybill execution rerun run-1 --id run-2 --result",
	"execution ls":     "waybill execution ls --watch\nwaybill execution ls --state failed\nwaybill execution ls --application shop --prefix shop-import-",
	"execution show":   "waybill execution show run-1",
	"execution wait":   "waybill execution wait run-1 --max-wait 10m",
	"execution close":  "waybill execution close run-1\nwaybill execution close run-1 --final report\nwaybill execution close run-1 --on-end runs::notify --on-end-queue default",
	"execution cancel": "waybill execution cancel run-1",
	"execution prune":  "waybill execution prune --application shop --older-than 12h",

	"queue pause":             "waybill queue pause run-1/parse\nwaybill queue pause --execution run-1",
	"queue resume":            "waybill queue resume run-1/parse",
	"queue peek":              "waybill queue peek run-1/parse --limit 3",
	"queue purge":             "waybill queue purge run-1/parse\nwaybill queue purge mail --delayed --yes",
	"message status":          "waybill message status job.reports.01a22903-c22f-72ef-812a-e20f3ee053c3",
	"message wait":            "waybill message wait job.reports.01a22903-c22f-72ef-812a-e20f3ee053c3 --max-wait 10m",
	"message cancel":          "waybill message cancel 01a22903-c22f-72ef-812a-e20f3ee053c3",
	"message ls":              "waybill message ls\nwaybill message ls mail --state ready --function send-invoice",
	"message delayed ls":      "waybill message delayed ls\nwaybill message delayed ls run-1/parse",
	"message delayed release": "waybill message delayed release run-1/parse\nwaybill message delayed release --execution run-1",
	"message delayed cancel":  "waybill message delayed cancel 01a22903-c22f-72ef-812a-e20f3ee053c3",

	"config check":    "waybill config check waybill.yaml\nwaybill config check --partial routes.yaml",
	"config show":     "waybill config show\nwaybill config show --set > waybill.yaml\nwaybill config show --data waybill-data",
	"config diff":     "waybill config diff waybill.yaml",
	"config apply":    "waybill config apply waybill.yaml\necho 'subscriber_retention_ms: 60000' | waybill config apply -",
	"config history":  "waybill config history\nwaybill config history --diff --limit 3",
	"config rollback": "waybill config rollback 57",
	"config schema":   "waybill config schema > waybill.schema.json",

	"backup":                "waybill backup mesh.tar.zst\nwaybill backup latest.tar.zst --overwrite\nwaybill backup - > mesh.tar.zst",
	"restore":               "waybill restore mesh.tar.zst --verify\nwaybill restore mesh.tar.zst --data /var/lib/waybill\nwaybill restore mesh.tar.zst --nats tls://mq1.example.com:4222 --tlsca ca.pem --nkey service.nk",
	"cluster status":        "waybill cluster status\nwaybill cluster status --json",
	"mesh upgrade status":   "waybill mesh upgrade status\nwaybill mesh upgrade status --json",
	"mesh upgrade finalize": "waybill mesh upgrade finalize",
	"mesh resume":           "waybill mesh resume --nats nats://127.0.0.1:4223",
	"mesh blob referenced":  "waybill mesh blob referenced --backup mesh.tar.zst",
	"mesh blob prune":       "waybill mesh blob prune /srv/blobs --dry-run\nwaybill mesh blob prune /srv/blobs --older-than 168h",
	"cluster verify":        "waybill cluster verify",
	"cluster remove":        "waybill cluster remove n3",

	"mesh stats":          "waybill mesh stats\nwaybill mesh stats --watch --interval 1s",
	"mesh ready":          "waybill mesh ready\nwaybill mesh ready --node n1 --wait 2m",
	"mesh reconcile":      "waybill mesh reconcile\nwaybill mesh reconcile --accept-loss --queue run-1/parse",
	"message history":     "waybill message history 01a22903-c22f-72ef-812a-e20f3ee053c3\nwaybill message history 01a22903-c22f-72ef-812a-e20f3ee053c3 --json",
	"mesh audit":          "waybill mesh audit\nwaybill mesh audit --actor alice --action dlq --since 24h\nwaybill mesh audit --limit 0 --json",
	"mesh diagnose":       "waybill mesh diagnose\nwaybill mesh diagnose --json",
	"broker ls":           "waybill broker ls\nwaybill broker ls --json",
	"broker drain":        "waybill broker drain orders",
	"broker retire":       "waybill broker retire orders\nwaybill broker retire orders --force",
	"broker capabilities": "waybill broker capabilities\nwaybill broker capabilities builtin --json",
}

// details holds the long help of the commands that need more than their summary line.
var details = map[string]string{
	"mesh audit":              "Lists failed requests too. The actor is the authenticated user, or local for a client that did not log in as a user. The log keeps the newest 5,000 entries of each actor and 50,000 in total.",
	"backup":                  "Includes messages on the builtin broker, delayed messages, dead letters, the configuration, users, webhooks, schedules and the audit log. Messages on external brokers are not included. The mesh keeps running. On a secured mesh, the command requires the role admin.",
	"restore":                 "Verifies the whole file first, and changes nothing if it is damaged or the target holds a mesh. To restore into a cluster, start its empty nodes with waybill up --await-restore, and log in with the role service. An interrupted restore can be repeated. A backup on stdin is first copied to $TMPDIR.",
	"broker capabilities":     "Does not need a running mesh. Using a feature that a broker lacks fails with UNSUPPORTED.",
	"broker drain":            "The broker's backlog is still delivered.",
	"cluster verify":          "Every node reads its streams, Raft logs and snapshots while the mesh keeps running. Progress is printed to standard error. The exit code is 9 if a replica is damaged, incomplete, missing or different from the others. Run this command before you replace a disk or delete a data directory.",
	"cluster remove":          "Stop the node first. Its replicas are then copied to other nodes, so at least as many nodes as replicas must remain. To replace a node or its disk under the same name, run cluster verify and then start it with an empty data directory instead.",
	"mesh upgrade status":     "LEVEL is the format level at which an instance writes, and SUPPORTS lists those at which it can run. The last line is the next step. See docs/how-to/upgrade.md.",
	"mesh upgrade finalize":   "Changes nothing if all features are enabled. Fails if an instance runs an older version or does not reply. Take a backup first, because older versions then refuse to start. See docs/how-to/upgrade.md.",
	"cluster status":          "The last line is the result: healthy, degraded or unavailable. Exits with 9 unless it is healthy. If no registry responds, only a login with the role service can query the nodes; other users get the running services and exit code 4. Stop a node for maintenance only while the cluster is healthy.",
	"config apply":            "Keys that the file omits keep their values, unless --replace is set.",
	"config check":            "Does not need a running mesh.",
	"config diff":             "Exits with 1 if there are differences.",
	"message status":          "A finished message is found only while its queue keeps the result; see --result-ttl of queue define.",
	"message wait":            "The queue must keep results; see --result-ttl of queue define. Exits with 0 if the message has succeeded, 10 if it was dead-lettered, 11 if it was cancelled, 5 after --max-wait, 3 if its output was not kept, and 6 if it is unknown.",
	"message cancel":          "The message is counted as discarded, and is neither retried nor dead-lettered. A message that was published to a topic is cancelled for every subscriber. To delete a dead letter, use dlq discard; to end a bulk redrive, use task cancel. A message inside a remote broker cannot be cancelled: wait until it is running, purge its queue or cancel its execution.",
	"queue pause":             "Workers stay connected, and running handlers finish. The pause survives restarts. Pausing an execution also pauses the routes that it uses later. Pausing a topic does not affect later subscribers.",
	"queue peek":              "Messages are shown in delivery order. This consumes no attempt and changes no counter. Messages inside a remote broker cannot be read: use the broker's own tools.",
	"queue purge":             "The messages are counted as discarded. In-flight messages and dead letters are kept. If the command asks for confirmation, it deletes only the messages that its question has counted. On a remote broker it cannot, and the question warns of that.",
	"message delayed cancel":  "The messages are counted as discarded.",
	"message ls":              "Running messages are listed with their workers, longest running first. If some messages cannot be read, for example inside a remote broker, a line that starts with \"incomplete\" gives the reason.",
	"message delayed release": "This does not consume an attempt.",
	"dlq causes":              "A cause is a reason and an error without its ids, timestamps, addresses and numbers. Status codes such as 429 and 503 stay distinct. Pass a cause's id to --cause of the other dlq commands.",
	"dlq export":              "Exports all dead letters unless you select some, and removes none. Payloads are in base64. Fails if any selected dead letter cannot be read in full.",
	"mesh diagnose":           "Tests every defined or declared named queue and stage, and every subscribed route and topic. Exits with 1 if a test message is not delivered.",
	"dlq edit":                "The message keeps its id, headers, history and original payload. Only the dead letter of one queue changes, so other subscribers of a topic are not affected.",
	"dlq redrive":             "A redriven message starts again at attempt 1. A bulk redrive runs in the mesh as a task, which survives restarts and affects only the dead letters that exist at its start. The command shows the task's progress, and exits with 1 if the task is paused, is cancelled or fails. Ctrl-C leaves the task running.",
	"dlq discard":             "A bulk discard runs in the mesh as a task, in the same way as a bulk redrive. An execution whose dead letter is discarded cannot succeed until you skip that item with execution skip.",
	"pub job":                 "Returns when the job is stored.",
	"execution start":         "Stores all input, at most 512 KiB, in one atomic step, closes the execution and prints its id. The route of an application's stage is APPLICATION.STAGE.",
	"execution result":        "Writes the output of the final stage to stdout or, without a final stage, that of the only input message. Prints a warning on stderr if items were skipped. Exits with 10 and the cause if the execution has failed, 11 if it was cancelled or missed its deadline, 5 after the timeout, and 6 if it is unknown or has neither a start nor a final stage.",
	"execution input":         "Prints one message per line, in the form that execution start --input reads, and the final stage on stderr.",
	"execution skip":          "A failed item is a message that was dead-lettered, has expired, was cancelled or is lost. Its joins continue without its result. A skip is final: the dead letter stays readable for the execution's retention, but cannot be redriven. The final stage cannot be skipped.",
	"execution rerun":         "Uses the stored input, final stage, deadline and retention, and prints the new id. Every stage runs again. The original execution does not change.",
	"execution prune":         "Frees memory and storage before the retention ends. The id of a deleted execution can be used again, so a repeated start runs again. The id and some of the storage stay taken until 130s after the execution's end. A failed execution that can be resumed is kept.",
	"execution ls":            "Prints the newest 50 executions on a terminal. DONE counts the acknowledged and the published messages. An execution that has ended stays listed until its summary expires, normally after 24 hours.",
	"execution show":          "DONE counts the acknowledged and the published messages, and FAILURES the failed attempts. NEXT lists the routes to which a route's handlers have sent messages. DURATION spans a route's acknowledged attempts, and HANDLER TIME is their sum. Up to 20 waiting joins and 20 failed items follow.",
	"execution close":         "Refuses further publishes, except those of the execution's running handlers. Follow-ups, retries and redrives continue. The execution then succeeds, or fails if it has failed items. Closing cannot be undone, and the id cannot be reused until its summary expires, normally after 24 hours.",
	"execution cancel":        "Discards the execution's ready messages, delayed messages and dead letters, and cancels its running handlers. This cannot be undone. If a broker or service is unavailable, the command reports that the deletion is pending, and the mesh completes it later.",
	"execution wait":          "Returns when a closed execution has ended, or an open one has no ready, running or delayed message. Shows the progress of each route on a terminal. Exits with 0 if the execution has succeeded or is idle without failed items, 10 if it has failed, has failed items that are not skipped or can no longer succeed, 11 if it was cancelled, 5 after the timeout, and 6 if it is unknown. Prints a warning and keeps waiting if a queue is paused, has no consumer or is blocked by a dead letter.",
	"observer match":          "Does not need a running mesh. Exits with 0 on a match, 1 on no match, and 2 if the filter is invalid.",
	"init":                    "Writes waybill.yaml, a certificate authority (CA), a server certificate that is valid for two years, and the credentials of the users admin and service. Existing files are overwritten only by --reset-admin and --renew-certificate.",
	"observer expire":         "A subscriber without workers keeps its messages, but receives no new ones until a worker returns. A consumer group with workers forgets the filters of its offline members, and drops the messages that only those match.",
	"observer rm":             "Also deletes the messages and dead letters in the removed queues.",
	"pub queue":               "Returns when the message is stored. Name the queue with one argument, EXECUTION/ROUTE, or with two, EXECUTION ROUTE. The payload follows the queue. Without one, the message is empty and a warning is printed.",
	"pub topic":               "Returns when the message is stored for all subscribers.",
	"queue define":            "Returns when the definition is in effect. An omitted option keeps its current value; the defaults apply to a new queue.",
	"queue show":              "Shows the options in effect, including the broker's defaults.",
	"mesh reconcile":          "Exits with 1 on a mismatch or missing messages, 4 if the check is incomplete, and 8 if a difference may or may not be a loss.",
	"relay":                   "Publishes each committed row of the table waybill_outbox and then deletes it. Runs until Ctrl-C, and waits while the database or the mesh is unavailable. Several relays can share a table. A row that the mesh refuses stays in the table with its error, and blocks the later rows of its message group.",
	"schedule add":            "Repeating the command changes nothing. After an outage, the ticks of the last two minutes are published, or else the latest missed tick. A time of day that daylight saving skips runs at the change, and one that it repeats runs once. Messages have the headers x-schedule-name and x-schedule-tick.",
	"schedule ls":             "Times are in each schedule's time zone. The state is failing if the last attempt to publish failed, and skipping if --skip-if-pending skipped the last tick. A paused schedule is undeclared if its application's workers no longer declare it. With --json, the output also has the payloads, headers and full errors.",
	"schedule pause":          "Neither a deployment nor schedule add --replace undoes the pause. Messages that the schedule has already published are still delivered.",
	"schedule resume":         "The ticks of the pause are not published, and do not count as missed. A tick that was due but unpublished at the pause is published now.",
	"schedule trigger":        "Works during a pause, and does not move the regular ticks. With --skip-if-pending, it fails with CONFLICT while the previous run is pending. After a timeout, repeat the command with --id and the id that the error names.",
	"task cancel":             "Messages that the task has already redriven or discarded are not restored.",
	"task ls":                 "A task is a bulk redrive or discard that runs in the mesh. The list has all running and paused tasks, and the last 100 that ended.",
	"task resume":             "Only messages that fail after the resume count toward the next automatic pause.",
	"user add":                "Writes the user's NATS key to NAME.nk and its HTTP token to NAME.token; the mesh stores neither secret. A user with any restriction flag may use only the listed names. Producers and workers can have any of them, and operators only --application.",
	"user limits":             "Limits keep one user from using up resources that all users share. They apply to every role except admin and service. Lowering a limit removes nothing that the user already has.",
	"user permissions":        "Prints a permissions block for the user's entry in a nats-server configuration. Do not add allow_responses to it. With --role, the command does not need a running mesh.",
	"user rm":                 "Revokes the user's credentials and deregisters its workers. Remove a user of an external NATS server from that server too. The last admin cannot be removed. The user's observer queues remain, and a new user with the same name gets them only with --keep-observers.",
	"user rotate":             "Writes new secrets to NAME.nk and NAME.token. Existing files are renamed with the suffix .old. If the current credentials have an expiry time, pass --expires or --no-expiry.",
	"webhook rotate":          "HTTP requests are signed with both the old and the new secret for one day.",
	"work":                    "Prints each message, or passes it to the --exec command and reports the outcome on stderr. Name the queue with one argument, EXECUTION/ROUTE, or with two, EXECUTION ROUTE. To pass messages to the next stage, the command appends lines such as {\"route\":\"index\",\"text\":\"a.txt\"} to the file $WAYBILL_EMIT. They are stored only if it exits with 0. Its stdout is its result. The command of a join or a final stage reads one result per line from the file $WAYBILL_RESULTS, and the counts from $WAYBILL_RESULT_COUNT and $WAYBILL_SKIPPED. $WAYBILL_SIGNAL names the signal that has released the message.",
}

// addLongHelp sets each command's long help from details and examples.
func addLongHelp(parser *kong.Kong) error {
	for _, command := range parser.Model.Leaves(true) {
		command.Detail = details[pathOf(command)]
		if text, ok := examples[pathOf(command)]; ok {
			command.Detail = strings.TrimSpace(command.Detail + "\n\nExamples:\n\n  " + strings.ReplaceAll(text, "\n", "\n  "))
		}
	}
	return nil
}

// pathOf returns a command's name without its arguments, such as "queue ls".
func pathOf(command *kong.Node) string {
	if command.Parent == nil || command.Parent.Type == kong.ApplicationNode {
		return command.Name
	}
	return pathOf(command.Parent) + " " + command.Name
}
