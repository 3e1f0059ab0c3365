package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

func init() {
	workerSuites["network"] = workerSuite{
		map[string]workerAccess{dcpb.Auth_SignJob_FullMethodName: asNode},
		checkSignJob,
	}
}

func checkSignJob(t *testing.T, w *workerWorld) {
	const sign = dcpb.Auth_SignJob_FullMethodName
	csr, err := pki.NewRequest(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	check(t, err)
	task := w.submit(t, w.alice, "network-job", "")
	ofJob := &dcpb.AuthJobRequest{Job: task.Via.JobID, Csr: csr}
	w.check(t, dc.MetaGroup, []rpcCase{
		{"for another node's job", w.idle, sign, ofJob, refused},
		{"for a user of SSH", w.daemon, sign, &dcpb.AuthJobRequest{Job: ofJob.Job, Csr: csr, Ssh: true}, refused},
		{"for a job that does not exist", w.daemon, sign, &dcpb.AuthJobRequest{Job: 1 << 40, Csr: csr}, refused},
		{"for the task itself", task, sign, ofJob, refused},
		{"for its owner", w.alice, sign, ofJob, refused},
	})
	var reply *dcpb.AuthSignJobReply
	eventually(t, "the certificate to be issued", func(context.Context) error {
		m, err := w.call(t, w.daemon, dc.MetaGroup, sign, ofJob)
		reply, _ = m.(*dcpb.AuthSignJobReply)
		return err
	})
	leaf, err := x509.ParseCertificate(reply.Certificate)
	check(t, err)
	authority, err := x509.ParseCertificate(reply.Authorities[0])
	check(t, err)
	id, err := pki.LoadIdentity(w.c.nodes[0].dir)
	check(t, err)
	got, err := pki.VerifyJob(leaf, []*x509.Certificate{authority}, id.Cluster, time.Now())
	want := pki.Job{Name: "network-job", ID: ofJob.Job, UID: w.alice.UID, User: "alice", Node: 2}
	if got != want || err != nil {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}
