package meshconfig

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Define creates or updates a named queue. It returns once the definition is stored and the queue's
// router shard has applied it. The later of two different concurrent changes to a queue gets
// CONFLICT. It returns FORBIDDEN if the restrictions of the requesting user do not permit the queue,
// and LIMIT_EXCEEDED if that user has created too many queues.
func (m *Manager) Define(ctx context.Context, q protocol.DefineRequest) (protocol.DefineReply, error) {
	ctx, cancel := context.WithTimeout(ctx, defineTimeout)
	defer cancel()
	if err := checkQueueName(q.Queue); err != nil {
		return protocol.DefineReply{}, err
	}
	if q.Application != "" {
		return protocol.DefineReply{}, protocol.Errorf(protocol.CodeInvalidArgs, "a definition cannot have an application: send the request to %s", wire.OpDefine.Subject)
	}
	user, err := m.o.Users.Sender(ctx, wire.RoleWorker)
	if err != nil {
		return protocol.DefineReply{}, err
	}
	if err := access.CheckJobs(user, q.Queue); err != nil {
		return protocol.DefineReply{}, err
	}
	// Clients repeat their definitions freely. If each polled all shards while a router starts, they could starve it.
	edit, err := m.editConfig(ctx, configEdit{
		by: cmp.Or(mesh.UserOf(ctx), "define"), creator: user, confirmsOnlyChange: true,
		change: func(now *State) (config.Document, error) { return patchDefinition(now, q) },
	})
	if err != nil {
		return protocol.DefineReply{}, err
	}
	wanted := edit.after.queues[q.Queue]
	isSame := edit.before.queues[q.Queue] == wanted
	if isSame { // the shard may not have applied an earlier identical definition yet
		_, err = m.shards.Define(ctx, wire.ShardDefineRequest{Queue: q.Queue, Options: &wanted.QueueOptions, Revision: edit.after.doc.revision})
	}
	changed := !isSame || len(edit.differences) > 0 && edit.before.isDeclared(q.Queue)
	return protocol.DefineReply{
		Queue: q.Queue, Changed: changed, Revision: edit.after.doc.revision, Warnings: append(wanted.Warnings(), edit.warnings...),
	}, err
}

// recordCreators sets the creators of the queues and stages that exist after the edit. Added queues belong to
// creator, unless it is nil or has no limits. It returns LIMIT_EXCEEDED if creator has too many.
func (e *editResult) recordCreators(creator *wire.User) error {
	isLimited := creator != nil && access.LimitOf(creator, wire.LimitQueues) > 0
	creators := map[string]string{}
	e.after.doc.Creators = creators
	var owned, added int
	for _, queue := range slices.AppendSeq(slices.Collect(maps.Keys(e.after.queues)), maps.Keys(e.after.stages)) {
		if user := e.before.doc.Creators[queue]; user != "" {
			creators[queue] = user
			if isLimited && user == creator.Name {
				owned++
			}
		} else if isLimited && e.before.Definition(queue) == nil && !e.before.isDeclared(queue) {
			creators[queue] = creator.Name
			added++
		}
	}
	if !isLimited {
		return nil
	}
	return access.CheckLimit(creator, wire.LimitQueues, owned, owned+added)
}

// checkShare returns LIMIT_EXCEEDED if the edit grows the definitions of a user with a limit beyond 7/8 of what the rest
// of the configuration leaves of maxSize bytes. user may be nil. It must be called after recordCreators.
func (e *editResult) checkShare(user *wire.User, maxSize int64) error {
	const factor = 7
	if user == nil || access.LimitOf(user, wire.LimitQueues) <= 0 {
		return nil
	}
	var owned int64
	for queue, creator := range e.after.doc.Creators {
		if fields := e.after.definedFields(queue); creator == user.Name && fields != nil {
			owned += int64(2*len(queue)+len(creator)) + encodedSize(fields) // Creators repeats the name
		}
	}
	size := encodedSize(e.after.doc.set)
	free := maxSize - size - encodedSize(e.after.doc.Creators)
	if size > encodedSize(e.before.doc.set) && owned > factor*free {
		return protocol.Errorf(protocol.CodeLimitExceeded, "the queue definitions of user %s would exceed its share of the configuration with %d bytes: "+
			"remove unused queues (waybill queue rm) or raise the NATS max_payload", user.Name, owned)
	}
	return nil
}

// patchDefinition returns the configuration with the request's fields applied to the queue's definition. An
// omitted field keeps its value, and null resets a field to its default.
func patchDefinition(now *State, q protocol.DefineRequest) (config.Document, error) {
	given, err := configFields(q)
	if err != nil {
		return nil, err
	}
	fields := config.Document{}.Merge(now.definedFields(q.Queue)).Merge(given)
	checked := config.Check(withDefinition(config.Document{}, q.Queue, fields))
	if err := checked.Err(); err != nil {
		return nil, err
	}
	// A default value is stored only if it can override a declaration, whose name has the form APPLICATION.NAME.
	if before, exists := now.Config().QueueConfigs[q.Queue]; exists && !strings.Contains(q.Queue, ".") && before == checked.Config.QueueConfigs[q.Queue] {
		return now.doc.set, nil
	}
	return withDefinition(now.doc.set, q.Queue, fields), nil
}

// configFields returns the fields that q sets or resets, under their names in the configuration.
func configFields(q protocol.DefineRequest) (config.Document, error) {
	if q.Config != nil && q.Options != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the request has both options and config: set only one")
	}
	patch := wire.OptionPatch(q.Options).WithResets()
	requested, err := patch.Apply(protocol.QueueOptions{})
	if err != nil {
		return nil, err
	}
	// The configuration has no keys for the options of other queues, so its own error would give no reason.
	if err := requested.CheckQueueKind(protocol.QueueKindNamed); err != nil {
		return nil, err
	}
	if requested.Type == protocol.TypeConcurrent {
		patch["type"] = json.RawMessage(`"` + protocol.TypeStandard + `"`) // the configuration's name for it
	}
	var given wire.OptionPatch
	if len(q.Config) > 0 {
		if json.Unmarshal(q.Config, &given) != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid queue definition %.64s: must be a JSON object", q.Config)
		}
		if kind := given["type"]; kind != nil {
			patch = wire.OptionPatch{"type": kind}.WithResets()
		}
	}
	fields := wire.OptionPatch{}
	for name, value := range patch {
		fields[cmp.Or(wire.ConfigNames[name], name)] = value
	}
	maps.Copy(fields, given)
	encoded, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	return config.ParseDocument(encoded)
}

// withDefinition returns set with the queue's definition replaced, or removed if definition is nil.
func withDefinition(set config.Document, queue string, definition config.Document) config.Document {
	if all, _ := set["queue_configs"].(map[string]any); all[queue] != nil {
		set = set.Merge(config.Document{"queue_configs": map[string]any{queue: nil}})
	}
	if definition == nil {
		return set
	}
	return set.Merge(config.Document{"queue_configs": map[string]any{queue: map[string]any(definition)}})
}

// checkQueueName validates the name of a named queue. A name that is blank or has surrounding
// whitespace returns INVALID_ARGS and not INVALID_NAME, because it indicates a malformed request.
func checkQueueName(name string) error {
	if strings.TrimSpace(name) != name || name == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid queue name %.64q: must not be blank or have leading or trailing whitespace", name)
	}
	return cmp.Or(scope.CheckQueue(name), scope.CheckReserved(name))
}

func sameDefinition(a, b *protocol.QueueOptions) bool {
	return a == b || a != nil && b != nil && *a == *b
}

// checkChange rejects a change of max_priority, which is fixed while a queue exists.
func checkChange(queue string, now, wanted *protocol.QueueOptions) error {
	if now == nil || wanted == nil || now.MaxPriority == wanted.MaxPriority {
		return nil
	}
	return protocol.Errorf(protocol.CodeConflict, "cannot change max_priority of queue %s from %d to %d: remove and redefine the queue, or define another", queue, now.MaxPriority, wanted.MaxPriority)
}

// RemoveQueue removes the definition and declaration of a named queue. The queue must be empty unless q.Purge is
// set. Its dead letters are kept.
func (m *Manager) RemoveQueue(ctx context.Context, q wire.QueueRemoveRequest) (wire.QueueRemoveReply, error) {
	ctx, cancel := context.WithTimeout(ctx, defineTimeout)
	defer cancel()
	reply := wire.QueueRemoveReply{Queue: q.Queue}
	if err := checkQueueName(q.Queue); err != nil {
		return reply, err
	}
	edit, err := m.editConfig(ctx, configEdit{by: cmp.Or(mesh.UserOf(ctx), "queue remove"), purge: q.Purge, undeclare: q.Queue, change: func(now *State) (config.Document, error) {
		return withDefinition(now.doc.set, q.Queue, nil), nil
	}})
	if err != nil {
		return reply, err
	}
	reply.Removed, reply.Revision, reply.Discarded = edit.after != edit.before, edit.after.doc.revision, edit.discarded
	return reply, nil
}

// changesGrouping reports whether a new definition would assign existing jobs to different FIFO
// groups.
func changesGrouping(now, wanted *protocol.QueueOptions) bool {
	return now != nil && wanted != nil && wanted.Type == protocol.TypeFIFO &&
		(now.Type != protocol.TypeFIFO || now.GroupField != wanted.GroupField || now.Serial != wanted.Serial)
}

// CheckEmpty returns CONFLICT, with the given remedy, if a named queue or a stage holds messages. queue has the form
// of a key of wire.Declarations.
func (m *Manager) CheckEmpty(ctx context.Context, queue, remedy string) error {
	if wire.IsStage(queue) {
		return m.checkStageEmpty(ctx, queue, remedy)
	}
	has, err := m.shards.Define(ctx, wire.ShardDefineRequest{Queue: queue, Check: true})
	if err != nil {
		return err
	}
	delayed, err := mesh.Call(ctx, m.nc, wire.OpDelayedList, wire.DelayedListRequest{Queue: scope.JobsQueue(queue), Limit: 1})
	if err != nil {
		return err
	}
	if len(delayed.UnavailableBrokers) > 0 {
		return shardhost.BrokersUnavailableError(delayed.UnavailableBrokers)
	}
	if n := has.Jobs + delayed.Total; n > 0 {
		return protocol.Errorf(protocol.CodeConflict, "queue %s still holds jobs (%d): %s", queue, n, remedy)
	}
	return nil
}
