package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

// logins are the credentials of a measurement's clients. The zero value is for a mesh without
// authentication.
type logins struct {
	producer, worker natsauth.Options
	service          natsauth.Options // only reads statistics and requests redrives
}

// loginsIn returns the credentials that secure has written to dir.
func loginsIn(dir string) logins {
	login := func(keyFile string) natsauth.Options {
		return natsauth.Options{NKey: filepath.Join(dir, keyFile), CA: filepath.Join(dir, setup.CAFile)}
	}
	return logins{producer: login("producer.nk"), worker: login("worker.nk"), service: login(setup.ServiceKeyFile)}
}

// secure writes the files of waybill init to o.Data and changes o to use them. It adds a producer
// and a worker that are restricted to the benchmark's execution.
func secure(o *up.Options) error {
	if err := setup.Init(o.Data, setup.Options{}); err != nil {
		return err
	}
	files, err := setup.Read(o.Data)
	if err != nil {
		return err
	}
	o.CertFile, o.KeyFile, o.UsersFile = files.CertFile, files.KeyFile, files.UsersFile
	initial, err := users.ReadFile(o.UsersFile)
	if err != nil {
		return err
	}
	l := loginsIn(o.Data)
	producer, errProducer := newUser(wire.RoleProducer, l.producer.NKey)
	worker, errWorker := newUser(wire.RoleWorker, l.worker.NKey)
	initial.Users = append(initial.Users, producer, worker)
	data, errEncode := json.Marshal(initial)
	if err := errors.Join(errProducer, errWorker, errEncode); err != nil {
		return err
	}
	return os.WriteFile(o.UsersFile, data, 0o600)
}

// newUser returns a restricted user that is named after its role, and writes its key file.
func newUser(role wire.Role, keyFile string) (wire.UserAddRequest, error) {
	u := wire.UserAddRequest{Name: string(role), Role: role, Restrictions: wire.Restrictions{Executions: []string{executionOf(0)}}}
	pair, err := nkeys.CreateUser()
	if err != nil {
		return u, err
	}
	key, errKey := pair.PublicKey()
	seed, errSeed := pair.Seed()
	if err := errors.Join(errKey, errSeed); err != nil {
		return u, err
	}
	u.Credential.Key = key
	return u, os.WriteFile(keyFile, natsauth.FormatKey(u.Name, seed), 0o600)
}
