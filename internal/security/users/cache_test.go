package users_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCache_FollowsRemovedAndAddedUser(t *testing.T) {
	ctx, s := meshtest.Context(t), newStore(t)
	c := users.NewCache(s, slog.New(slog.DiscardHandler))
	check := func(execution string) error { return c.CheckName(ctx, "ann", access.Execution, execution) }
	wantCode(t, "before Run", check("other"), "")
	wantCode(t, "user without a record", c.CheckName(ctx, "bob", access.Execution, "other"), protocol.CodeForbidden)
	var running sync.WaitGroup
	running.Go(func() { c.Run(t.Context()) })
	t.Cleanup(running.Wait)

	wantCode(t, "remove", s.Remove(ctx, "ann"), "")
	meshtest.Eventually(t, "the removed user is refused", func() bool { return protocol.CodeOf(check("acme-1")) == protocol.CodeForbidden })
	q := producer("ann", credentialOf("second"))
	q.Restrictions.Executions = []string{"acme-*"}
	_, err := s.Add(ctx, q)
	wantCode(t, "add", err, "")
	meshtest.Eventually(t, "the new user is accepted", func() bool { return check("acme-1") == nil })
	wantCode(t, "access of the former user", check("other"), protocol.CodeForbidden)
	if got := testing.AllocsPerRun(100_000, func() { _ = check("acme-1") }); got != 0 {
		t.Errorf("got %v allocations per check, want 0", got)
	}
}

func TestCache_FailedReadRefusesOnlyUnreadUsers(t *testing.T) {
	c := users.NewCache(newStore(t), slog.New(slog.DiscardHandler))
	ctx, failReads := context.WithCancel(meshtest.Context(t))
	wantCode(t, "first check", c.CheckName(ctx, "ann", access.Execution, "e"), "")
	failReads()
	for user, want := range map[string]protocol.Code{"": "", "ann": "", "bob": protocol.CodeUnavailable} {
		wantCode(t, "user "+user, c.CheckName(ctx, user, access.Execution, "e"), want)
	}
}

func TestCache_AcceptsUserWhoseChangePrecedesItsRecord(t *testing.T) {
	ctx, s := meshtest.Context(t), newStore(t)
	c := users.NewCache(s, slog.New(slog.DiscardHandler))
	wantCode(t, "refresh", c.RefreshAfterChange(ctx, "bob"), "")
	_, err := s.Add(ctx, producer("bob", credentialOf("second")))
	wantCode(t, "add", err, "")
	wantCode(t, "first check", c.CheckName(ctx, "bob", access.Execution, "e"), "")
}
