package auth

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestASessionOnAWorkerChangesOnlySecretsThatWereWrittenOverSSH(t *testing.T) {
	inWorld(t, func(w *world) {
		put := func(p dc.Principal, name, value string) error { // an empty value deletes
			_, err := w.s.PutSecret(w.Context(), &dcpb.AuthPutSecretRequest{
				Header: w.header(p), Name: name, Value: []byte(value), Delete: value == "",
			})
			return err
		}
		member := w.login(adaUID, "ada")
		session := dc.Principal{UID: adaUID, GID: adaUID, Node: 2, Job: "ssh-ada-1", Via: &dc.Delegation{
			User: "ada", Subject: adaUID, JobID: 1, Version: 1, SSH: true, Worker: true,
		}}
		w.must(put(session, "token", "a"), put(session, "token", "b"), put(session, "token", ""))
		w.must(put(member, "cert", "a"), put(session, "replaced", "a"), put(member, "replaced", "b"))
		for _, name := range []string{"cert", "replaced"} {
			w.want(put(session, name, "c"), dc.Denied, "written over SSH")
			w.want(put(session, name, ""), dc.Denied, "written over SSH")
		}
	})
}
