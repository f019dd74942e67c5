package cli

import (
	"cmp"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type initCmd struct {
	Dir              string   `required:"" help:"Directory for the configuration, certificates, credentials and data." placeholder:"DIR" type:"path"`
	Host             []string `help:"DNS name or IP address that clients connect to; repeat the flag for several. A name may start with *. to match any one label. localhost and 127.0.0.1 are always included. For a cluster, name the host of every node." placeholder:"NAME"`
	Listen           string   `help:"NATS listen address. Default 0.0.0.0:4222." placeholder:"HOST:PORT"`
	HTTP             string   `name:"http" help:"HTTP listen address. Default 0.0.0.0:8000." placeholder:"HOST:PORT"`
	IfMissing        bool     `xor:"mode" help:"Succeed without changes if the directory is already set up for these hosts and addresses."`
	ResetAdmin       bool     `xor:"mode" help:"Issue new credentials for the user admin in an existing directory. They replace the old ones at the next start."`
	RenewCertificate bool     `xor:"mode" help:"Issue a new server certificate from the CA in an existing directory, for the same hosts unless --host is set. Also renew the certificate of the cluster nodes."`
}

// initResult is the JSON output of waybill init. All but the URLs are file paths.
type initResult struct {
	Config     string `json:"config"`
	CA         string `json:"ca"`
	AdminKey   string `json:"admin_key"`
	AdminToken string `json:"admin_token"`
	NATS       string `json:"nats"`
	HTTP       string `json:"http"`
}

func (c *initCmd) Run(a *app) error {
	report, err := c.write(a)
	if err != nil {
		return err
	}
	result, err := c.result()
	if err != nil {
		return err
	}
	return a.show(result, func() { report(result) })
}

// write changes the directory as the flags request, and returns a function that prints the outcome.
func (c *initCmd) write(a *app) (report func(initResult), err error) {
	o := setup.Options{Hosts: c.Host, Listen: c.Listen, HTTP: c.HTTP}
	switch {
	case c.IfMissing && setup.Exists(c.Dir):
		return func(initResult) { a.printf("%s is already set up; nothing was changed", c.Dir) }, setup.Verify(c.Dir, o)
	case !c.ResetAdmin && !c.RenewCertificate:
		return func(r initResult) {
			printFirstSteps(a, r)
			c.printClusterSteps(a, r)
		}, setup.Init(c.Dir, o)
	case c.Listen != "" || c.HTTP != "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "--listen and --http apply only to a new directory: edit %s instead", filepath.Join(c.Dir, setup.ConfigFile))
	case c.RenewCertificate:
		configChanged, err := setup.RenewCertificate(c.Dir, c.Host)
		return func(r initResult) {
			a.printf("renewed %s; a running mesh uses it for new connections", filepath.Join(c.Dir, setup.CertFile))
			if configChanged {
				a.printf("added the new hosts to allowed_hosts in %s; restart the mesh to accept HTTP requests for them", r.Config)
			}
		}, err
	case len(c.Host) > 0:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "--host does not apply to --reset-admin: change the hosts with --renew-certificate")
	default:
		return func(r initResult) {
			a.printf("wrote %s and %s; restart the mesh to activate them and revoke the previous credentials of admin", r.AdminKey, r.AdminToken)
		}, setup.ResetAdmin(c.Dir)
	}
}

func (c *initCmd) result() (initResult, error) {
	o, err := setup.Read(c.Dir)
	if err != nil {
		return initResult{}, err
	}
	r := initResult{
		Config: filepath.Join(c.Dir, setup.ConfigFile), CA: filepath.Join(c.Dir, setup.CAFile),
		AdminKey: filepath.Join(c.Dir, setup.AdminKeyFile), AdminToken: filepath.Join(c.Dir, setup.AdminTokenFile),
	}
	cert, err := certs.Load(o.CertFile, o.KeyFile, nil)
	if err != nil {
		return r, nil //nolint:nilerr // --reset-admin needs no certificate, and the URLs are then omitted
	}
	address := func(listen string) string {
		host, port, _ := up.SplitAddress("", listen) // validated by setup.Read
		return net.JoinHostPort(bind.URLHost(host, cert.Leaf()), strconv.Itoa(port))
	}
	r.NATS, r.HTTP = "tls://"+address(cmp.Or(o.Listen, up.DefaultListen)), "https://"+address(cmp.Or(o.HTTP, up.DefaultHTTP))
	return r, nil
}

// clusterPort is the conventional port for connections between cluster nodes.
const clusterPort = "6222"

// printClusterSteps prints a command for each host, if there are enough hosts for a cluster.
func (c *initCmd) printClusterSteps(a *app, r initResult) {
	var hosts, peers []string
	for _, host := range c.Host {
		if host = strings.ToLower(host); host != "localhost" && !strings.HasPrefix(host, "*") && !slices.Contains(hosts, host) {
			hosts, peers = append(hosts, host), append(peers, net.JoinHostPort(host, clusterPort))
		}
	}
	if len(hosts) < natsserver.MinClusterSize {
		return
	}
	_, port, _ := net.SplitHostPort(cmp.Or(c.Listen, setup.DefaultListen)) // validated by setup.Init
	a.printf("\nTo run a cluster instead of a single node, copy only these files to %s on each host:\n  %s", c.Dir, strings.Join(setup.NodeFiles(), " "))
	for i, host := range hosts {
		a.printf("\nOn %s:\n  %s up --config %s --name n%d --cluster-listen 0.0.0.0:%s --peers %s --cluster-advertise %s --advertise %s", host, programName(), shellQuote(r.Config),
			i+1, clusterPort, shellQuote(strings.Join(peers, ",")), shellQuote(peers[i]), shellQuote(net.JoinHostPort(host, port)))
	}
	a.printf("\nThe cluster forms once all nodes in --peers are running, so leave out any that you plan to add later.")
}

func printFirstSteps(a *app, r initResult) {
	a.printf("wrote the configuration, certificates and admin credentials to %s", filepath.Dir(r.Config))
	a.printf("\nStart the mesh:\n  %s up --config %s", programName(), shellQuote(r.Config))
	a.printf("\nConnect as admin, in another shell:\n  export NATS_URL=%s\n  export NATS_NKEY=%s\n  export NATS_CA=%s", shellQuote(r.NATS), shellQuote(r.AdminKey), shellQuote(r.CA))
	a.printf("\nAdd a user for each program, and give it the user's key file and %s:\n  %s user add my-worker --role worker", setup.CAFile, programName())
	a.printf("\nUse the HTTP API:\n  curl --cacert %s -H \"Authorization: Bearer $(cat %s)\" %s", shellQuote(r.CA), shellQuote(r.AdminToken), shellQuote(r.HTTP+"/api/v1/queues"))
}
