#!/usr/bin/env bash
# This script records what the backups in the directory upgraded contain. It ran with the program of commit 97a17848,
# the last one of format level 2, and later versions cannot run it. Version 0.3.0 then restored each backup, finalized
# the upgrade and wrote it again. The keys are throwaway keys.
#
# Usage: upgraded.sh OUTPUT_DIR, with waybill and redis-server on PATH.
set -euo pipefail
out=$(realpath "$1")
cd "$(mktemp -d)"
trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT
await() { for _ in $(seq 300); do "${@:2}" | grep "$1" >/dev/null && return; sleep 0.1; done; false; }

waybill init --dir site
mv site/users.json site/admin.nk .
cat >waybill.yaml <<EOF
auth: {users_file: users.json}
observers: {activation_timeout_ms: 12345}
dead_letters: {max_bytes: 1000000000}
EOF
waybill up --config waybill.yaml --data data --listen 127.0.0.1:14999 --http 127.0.0.1:0 --audit-retention 876000h &
export WAYBILL_NATS=nats://127.0.0.1:14999 NATS_NKEY=admin.nk
waybill ready --wait 2m

waybill user add worker --role worker --dir .
waybill user limits worker queues=7
waybill user add tenant --role producer --execution saved --dir .
waybill webhook add hook https://hook.invalid/saved --queue saved/hook --max-retries 9 --backoff-jitter equal --rate-limit 5/1s
waybill schedule add yearly @yearly --topic ticks

# Queues of executions.
waybill pub queue saved/ready ready-1 --header x-saved=header --dedup-id first
waybill pub queue saved/ready ready-2
for route in fifo priority everywhere; do waybill pub queue saved/$route settled; done
waybill work saved/fifo --fifo --count 1 --max-retries 7 --backoff-ms 250 --backoff-type linear --backoff-max-ms 9000 \
	--backoff-jitter full --rate-limit 900/1s --group-rate-limit 800/1s
waybill work saved/priority --max-priority 9 --count 1
waybill work --all-executions everywhere --fifo --max-retries 11 --count 1
for n in 1 2 3; do waybill pub queue saved/fifo --group g fifo-$n; done
waybill pub queue saved/priority low --priority 1
waybill pub queue saved/priority high --priority 9
waybill pub queue saved/delayed delayed --delay 87600h
waybill pub queue saved/unique unique --unique-key key
waybill pub queue saved/expiring expiring --ttl 87600h
waybill pub queue saved/paused paused
waybill queue pause saved/paused
waybill pub queue saved/retried retried
waybill work saved/retried --count 1 --backoff-ms 31536000000 --exec 'exit 1'
waybill pub queue closed/ready closed
waybill execution close closed

# Dead letters: an edited one, one that blocks its group, and one that a task has redriven.
id=$(waybill pub queue saved/dead '{"n":1}' --json | grep -o '[0-9a-f-]\{36\}')
for n in 1 2; do waybill pub queue saved/blocked --group g blocked-$n; done
waybill pub queue saved/redriven redriven
waybill work saved/dead --count 1 --exec 'exit 65'
waybill work saved/redriven --count 1 --exec 'exit 65'
waybill work saved/blocked --count 1 --exec 'exit 65' --fifo --on-dead-letter block
for route in dead redriven blocked; do await saved/$route waybill dlq ls --json; done
waybill dlq edit "$id" --patch '[{"op":"replace","path":"/n","value":2}]'
waybill dlq redrive saved/redriven --rate 10

# Named queues.
waybill queue define turns --group-field session --concurrency 4 --max-retries 6 --timeout-ms 45000
waybill queue define urgent --max-priority 5 --priority-field rank
for n in 1 2; do
	waybill enqueue turns turn '{"session":"s","n":'$n'}'
	waybill enqueue urgent rank '{"rank":'$n'}'
done

# Observers. Their workers are still registered in the backup.
for options in '--id=billing --type=fifo --delay=1ms' --group=mailers '--id=keyed --group-field=key'; do
	NATS_NKEY=worker.nk waybill observe orders $options --name=saved --retention=forever --concurrency=0 &
done
for name in billing mailers keyed; do await $name waybill queue ls --json; done
for n in 1 2; do waybill pub topic orders event-$n; done
waybill backup "$out/mesh.tar.zst" --overwrite

# The same mesh with a remote broker.
redis-server --port 16999 --bind 127.0.0.1 --save '' >/dev/null &
await PONG redis-cli -p 16999 ping
cat >brokers.yaml <<EOF
brokers: {events: {name: redis, config: {redis_url: 'redis://127.0.0.1:16999'}}}
routes: [{pattern: '/topic/live.**', broker: events}]
EOF
waybill config apply brokers.yaml
waybill backup "$out/remote-broker.tar.zst" --overwrite
cp waybill.yaml users.json admin.nk worker.nk "$out"
