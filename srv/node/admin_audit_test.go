package node

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dcpb"
)

func TestAuditHasEveryFieldButNoSecret(t *testing.T) {
	for want, req := range map[string]proto.Message{
		"node=n3 drain=true": &dcpb.AdminDrainRequest{
			Header: &dcpb.Header{Principal: &dcpb.Principal{Uid: 7}}, Node: "n3", Drain: true,
		},
		`node="n3: ok\n"`: &dcpb.AdminRemoveRequest{Node: "n3: ok\n"},
		"action=remove dir=/mnt/a force=true": &dcpb.DisksChangeRequest{
			Action: dcpb.DisksChangeRequest_REMOVE, Dir: "/mnt/a", Force: true,
		},
		"labels.a=1 labels.b=2":  &dcpb.AdminTokenRequest{Labels: map[string]string{"b": "2", "a": "1"}},
		"token=[hidden] id=ab":   &dcpb.AdminTokenReply{Token: "s3cret", Id: "ab"},
		"name=db value=[hidden]": &dcpb.AuthPutSecretRequest{Name: "db", Value: []byte("s3cret")},
		"nodes=1 nodes=2":        &dcpb.JobsPlacedRequest{Nodes: []uint64{1, 2}},
		"nodes=[9 items]":        &dcpb.JobsPlacedRequest{Nodes: make([]uint64, maxAuditedItems+1)},
		"from.job=3":             &dcpb.JobsBatchesRequest{From: &dcpb.JobsBatchesRequest_Position{Job: 3}},
		"destination.credentials.AWS_X=[hidden]": &cutpb.WritePacksRequest{
			Destination: &cutpb.Destination{Credentials: map[string]string{"AWS_X": "s3cret"}},
		},
		"secrets.variables.AWS_X=[hidden]": &cutpb.BeginReply{
			Secrets: &cutpb.ScheduleSecrets{Variables: map[string]string{"AWS_X": "s3cret"}},
		},
	} {
		if got := strings.Join(describeFields("", req.ProtoReflect()), " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
