package filestore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// The server's files are private, so any release can change their format or the order of its writes.
func TestServerVersion_IsReviewed(t *testing.T) {
	if reviewed := "2.15.4"; server.VERSION != reviewed {
		t.Fatalf("got nats-server %s, want %s: check the assumptions in docs/design/node-faults.md, "+
			"run `make test-storage soak-storage`, and then update this test", server.VERSION, reviewed)
	}
}

const (
	testStream = "WAYBILL_TEST"
	streamGlob = streamsDir + "/" + testStream + "/"
	groupGlob  = groupsDir + "/S-*/"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, f func() error) {
	t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	for err := f(); err != nil; err = f() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		mesh.Sleep(t.Context(), 20*time.Millisecond)
	}
}

// replica is the leader of a stream on two real servers. A block holds three of its messages.
type replica struct {
	t      *testing.T
	server *server.Server
	js     jetstream.JetStream
	stream jetstream.Stream
	store  *Store
}

func startReplica(t *testing.T, config jetstream.StreamConfig) *replica {
	t.Helper()
	ports, servers := []int{porttest.Port(t), porttest.Port(t)}, map[string]*server.Server{}
	r := &replica{t: t}
	config.Name, config.Replicas, config.MaxBytes = testStream, 2, 127_000
	for i, port := range ports {
		s, err := server.NewServer(&server.Options{
			ServerName: strconv.Itoa(i), Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), SyncAlways: true, NoSigs: true,
			Cluster: server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: port}, Routes: server.RoutesFromStr("nats://127.0.0.1:" + strconv.Itoa(ports[1-i])),
		})
		must(t, err)
		s.Start()
		t.Cleanup(s.Shutdown)
		servers[s.Name()], r.server = s, s
	}
	nc, err := nats.Connect(r.server.ClientURL(), nats.Timeout(time.Minute))
	must(t, err)
	t.Cleanup(nc.Close)
	r.js, err = jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	must(t, err)
	eventually(t, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second) // requests are dropped until a leader is elected
		defer cancel()
		r.stream, err = r.js.CreateStream(ctx, config)
		if err != nil {
			return err
		}
		// The reply to a repeated request can precede the election of the stream's leader.
		r.server = servers[r.stream.CachedInfo().Cluster.Leader]
		if r.server == nil {
			return errors.New("the stream has no leader")
		}
		return nil
	})
	r.store = New(filepath.Dir(r.server.StoreDir()), 0)
	return r
}

func (r *replica) publish(subject string, n int) {
	for range n {
		_, err := r.js.Publish(r.t.Context(), subject, bytes.Repeat([]byte("x"), 8000), jetstream.WithMsgID(rand.Text()))
		must(r.t, err)
	}
}

func (r *replica) state() State {
	info, err := r.stream.Info(r.t.Context())
	must(r.t, err)
	name := info.Cluster.RaftGroup
	g := (*r.server.Raftz(&server.RaftzOptions{AccountFilter: "$G"}))["$G"][name]
	return State{testStream: {Last: info.State.LastSeq, Group: name}, name: {Last: g.PIndex, Committed: g.Committed}}
}

// mutation changes the content of a file. It returns nil to delete the file.
type mutation func([]byte) []byte

func flipAt(offset int) mutation {
	return func(b []byte) []byte {
		b[(len(b)+offset)%len(b)] ^= 1
		return b
	}
}

func cutEnd(b []byte) []byte  { return b[:len(b)-3] }
func zeroEnd(b []byte) []byte { return append(b[:len(b)-4096], make([]byte, 4096)...) }
func empty([]byte) []byte     { return []byte{} }
func remove([]byte) []byte    { return nil }

func mutate(t *testing.T, dir, pattern string, m mutation) {
	t.Helper()
	files, _ := fs.Glob(os.DirFS(dir), pattern)
	if len(files) == 0 {
		t.Fatalf("no file matches %s", pattern)
	}
	for _, file := range files {
		file = filepath.Join(dir, file)
		data, err := os.ReadFile(file)
		must(t, err)
		if data = m(data); data == nil {
			must(t, os.Remove(file))
		} else {
			must(t, os.WriteFile(file, data, 0o600))
		}
	}
}

// crash returns a copy of the replica's files with the given mutations, by file pattern.
func (r *replica) crash(mutations map[string]mutation) *Store {
	s := New(r.t.TempDir(), 0)
	eventually(r.t, func() error { return cmp.Or(os.RemoveAll(s.dir), os.CopyFS(s.dir, os.DirFS(r.store.dir))) }) // temporary files disappear
	must(r.t, os.RemoveAll(filepath.Join(s.dir, groupsDir, metaGroup)))                                           // may have changed during the copy
	for pattern, m := range mutations {
		mutate(r.t, s.dir, pattern, m)
	}
	return s
}

func wantDamage(t *testing.T, what string, err error) {
	t.Helper()
	if _, ok := errors.AsType[*DamageError](err); !ok {
		t.Errorf("%s: got %v, want damage", what, err)
	}
}

// wantEnd opens s and checks where its stream ends afterwards.
func wantEnd(t *testing.T, s *Store, want uint64) {
	t.Helper()
	must(t, s.Open(t.Context()))
	must(t, s.Open(t.Context()))
	if p := prefixOf(s.logs[testStream].blocks); p.last != want || p.torn != nil {
		t.Errorf("got the end %d (torn: %v), want %d", p.last, p.torn != nil, want)
	}
}

// The snapshot covers the blocks 1 to 3, and the Raft log the blocks 4 and 5.
func TestReplica(t *testing.T) {
	r := startReplica(t, jetstream.StreamConfig{})
	r.publish(testStream, 9)
	eventually(t, func() error { return r.server.JetStreamSnapshotStream("$G", testStream) })
	r.publish(testStream, 6)
	must(t, r.store.Check(t.Context(), r.state))

	t.Run("DetectsDamage", func(t *testing.T) {
		for _, pattern := range []string{
			streamGlob + "msgs/1.blk", streamGlob + "msgs/2.blk", streamGlob + "msgs/3.blk", streamGlob + "meta.inf", streamGlob + "meta.sum",
			groupGlob + "msgs/*.blk", groupGlob + "meta.inf", groupGlob + "meta.sum", groupGlob + "snapshots/*", groupGlob + "peers.idx", groupGlob + "tav.idx",
		} {
			for name, m := range map[string]mutation{"flip": flipAt(5), "cut": cutEnd, "empty": empty, "remove": remove} {
				if name == "flip" && strings.HasSuffix(pattern, "tav.idx") {
					m = func(b []byte) []byte { return make([]byte, len(b)) } // a higher term is harmless
				}
				s := r.crash(map[string]mutation{pattern: m})
				before := sizeOf(s.dir)
				wantDamage(t, name+" "+pattern, s.Open(t.Context()))
				if sizeOf(s.dir) != before {
					t.Errorf("%s %s: files were modified", name, pattern)
				}
			}
		}
	})
	t.Run("DetectsDamageWithoutMarks", func(t *testing.T) {
		for pattern, m := range map[string]mutation{
			streamGlob + "msgs/2.blk": empty, streamGlob + "msgs/1.blk": flipAt(recordHeaderSize + len(testStream)), // the header length
			groupGlob + "msgs/*.blk": func(b []byte) []byte { return b[:len(b)/2] }, groupGlob + "snapshots/*": remove,
		} {
			wantDamage(t, pattern, r.crash(map[string]mutation{marksFile: remove, pattern: m}).Open(t.Context()))
		}
	})
	t.Run("RepairsInterruptedMetadata", r.checkInterruptedMetadata)
	t.Run("CompletesStagedMetadata", r.checkStagedMetadata)
	t.Run("TrimsUnsyncedWrites", func(t *testing.T) {
		wantEnd(t, r.crash(map[string]mutation{streamGlob + "msgs/4.blk": zeroEnd, streamGlob + "msgs/5.blk": empty}), 11)
		wantEnd(t, r.crash(map[string]mutation{streamGlob + "msgs/4.blk": empty}), 9)
		wantEnd(t, r.crash(map[string]mutation{groupGlob + "msgs/*.blk": func(b []byte) []byte { return append(b, make([]byte, 4096)...) }}), 15)
	})
	t.Run("AcceptsPurgeAfterSnapshot", func(t *testing.T) {
		must(t, r.stream.Purge(t.Context(), jetstream.WithPurgeSequence(13)))
		must(t, r.store.Check(t.Context(), r.state))
		wantEnd(t, r.crash(nil), 15)
		wantEnd(t, r.crash(map[string]mutation{streamGlob + "msgs/*.blk": empty}), 9)
	})
	t.Run("ScrubFindsSilentCorruption", func(t *testing.T) {
		b := r.store.logs[testStream].blocks[0]
		mutate(t, r.store.dir, streamGlob+"msgs/5.blk", flipAt(1000))
		must(t, os.Chtimes(b.file, time.Time{}, b.info.ModTime()))
		r.store.Scrub(1 << 20) // starts a pass
		must(t, r.store.Check(t.Context(), r.state))
		r.store.Scrub(1 << 20)
		wantDamage(t, "after the pass", r.store.Check(t.Context(), r.state))
	})
}

func (r *replica) checkInterruptedMetadata(t *testing.T) {
	update := func(b []byte) []byte { return append([]byte(`{"description":"new",`), b[1:]...) }
	for _, dir := range []string{streamGlob, groupGlob} {
		for name, mutations := range map[string]map[string]mutation{
			"creation":          {marksFile: remove, dir + verifiedMetaFile: remove, dir + metaSumFile: remove},
			"update of new log": {marksFile: remove, dir + verifiedMetaFile: remove, dir + metaFile: update},
			"update":            {dir + metaFile: update},
			"second update":     {dir + metaFile: update, dir + metaSumFile: flipAt(0)},
		} {
			s := r.crash(mutations)
			must(t, s.readMarks())
			must(t, s.Check(t.Context(), r.state)) // a slow disk delays the second write
			wantEnd(t, s, 15)
			for _, l := range s.logs {
				if l.sum == "" {
					t.Errorf("%s: got no matching checksum in %s, want one", name, l.dir)
				}
			}
		}
		wantDamage(t, "valid JSON written in place", r.crash(map[string]mutation{dir + metaFile: update, dir + verifiedMetaFile: update}).Open(t.Context()))
	}
}

// The server has replaced the checksum, but has not yet renamed the staged metadata.
func (r *replica) checkStagedMetadata(t *testing.T) {
	for _, name := range []string{testStream, r.state()[testStream].Group} {
		for _, isCreation := range []bool{false, true} {
			s := r.crash(nil)
			l := s.log(name, isGroup(name))
			old, err := l.readFile(metaFile)
			must(t, err)
			staged := append([]byte(`{"description":"new",`), old[1:]...)
			must(t, cmp.Or(ReplaceFile(l.dir, stagedMetaFile, staged), ReplaceFile(l.dir, metaSumFile, []byte(l.metaSum(staged)))))
			if isCreation {
				must(t, os.Remove(filepath.Join(l.dir, metaFile)))
			}
			must(t, s.readMarks())
			must(t, s.Check(t.Context(), r.state)) // a slow disk delays the rename
			wantEnd(t, s, 15)
			if got, err := l.readFile(metaFile); !bytes.Equal(got, staged) || l.sum == "" {
				t.Errorf("%s: got the metadata %s (error %v) with the checksum %q, want the staged metadata", name, got, err, l.sum)
			}
		}
	}
}

func TestBucket_DistinguishesReplacedFromLostBlocks(t *testing.T) {
	r := startReplica(t, jetstream.StreamConfig{Subjects: []string{"$KV.TEST.>"}, MaxMsgsPerSubject: 1})
	for _, key := range []string{"kept", "purged", "replaced"} { // one block each
		r.publish("$KV.TEST."+key, 3)
	}
	eventually(t, func() error { return r.server.JetStreamSnapshotStream("$G", testStream) })
	must(t, r.store.Check(t.Context(), r.state))
	r.publish("$KV.TEST.replaced", 3)
	must(t, r.stream.Purge(t.Context(), jetstream.WithPurgeSubject("$KV.TEST.purged")))
	wantEnd(t, r.crash(nil), 12)
	wantEnd(t, r.crash(map[string]mutation{streamGlob + "msgs/[4-9].blk": empty}), 9)
	wantDamage(t, "without the oldest block", r.crash(map[string]mutation{streamGlob + "msgs/1.blk": remove}).Open(t.Context()))
}

func TestScrub_KeepsToItsBudget(t *testing.T) {
	s := New(t.TempDir(), 0)
	must(t, os.WriteFile(s.dir, make([]byte, 100), 0o600))
	info, err := os.Stat(s.dir)
	must(t, err)
	l := s.log(testStream, false)
	for range 10 {
		l.blocks = append(l.blocks, &block{info: info})
	}
	for range 1 + 30 { // the first call starts the pass
		s.Scrub(10)
	}
	if got := slices.IndexFunc(l.blocks, func(b *block) bool { return b.info != nil }); got != 3 {
		t.Errorf("got %d selected blocks of 100 bytes for a budget of 300, want 3", got)
	}
}

func TestSetAside_KeepsOneCopy(t *testing.T) {
	s := New(t.TempDir(), 0)
	for _, name := range []string{"first", "second"} {
		must(t, os.MkdirAll(filepath.Join(s.dir, name), 0o700))
		must(t, s.SetAside())
	}
	must(t, s.SetAside()) // repeated after a crash
	if got, _ := listDir(filepath.Join(s.DamagedDir(), DirName)); len(got) != 1 || filepath.Base(got[0]) != "second" {
		t.Errorf("got %q, want only the second copy", got)
	}
}
