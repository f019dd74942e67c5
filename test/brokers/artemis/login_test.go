//go:build integration

package artemis_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/artemis"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestAddressList_FailsOver(t *testing.T) {
	t.Parallel()
	harness.ProxiedBroker{Kind: "artemis", URLs: map[string]string{"url": shared(t).URL()}}.CheckFailover(t)
}

// The two acceptors of the broker interpret destination names differently.
func TestAddressList_RefusesDifferentAcceptors(t *testing.T) {
	t.Parallel()
	_, plain, _ := strings.Cut(shared(t).PlainURL(), "@")
	harness.AwaitConflict(t, artemis.Adapter, fmt.Sprintf(`{"url": "%s,%s"}`, shared(t).URL(), plain), "anycastPrefix")
}

func TestLogin_AcceptsSpecialCharacters(t *testing.T) {
	t.Parallel()
	const user, password = "special", `a:b\c`
	server := live.StartArtemis(t)
	server.Manage(t, nil, "", "addUser(java.lang.String,java.lang.String,java.lang.String,boolean)", user, password, "amq", false)
	at := url.URL{Scheme: "stomp", User: url.UserPassword(user, password), Host: server.Address()}
	newFixture(t, server, at.String()).publish(client.Queue("login", "tasks"), "x")
	harness.Await(t, "the message to be on the broker", func() bool { return server.Depth(t, "login/tasks") == 1 })
}

// The refused logins cause ERROR frames, so this test must not overlap with TestArtemis_Scenarios.
func TestPasswordFile_IsReadForEachLogin(t *testing.T) {
	at, err := url.Parse(shared(t).URL())
	if err != nil {
		t.Fatal(err)
	}
	password, _ := at.User.Password()
	address := "stomp://" + at.User.Username() + ":{file:login}@" + at.Host
	harness.ProxiedBroker{Kind: "artemis", URLs: map[string]string{"url": address}}.CheckRotation(t, password, "S3cret")
}
