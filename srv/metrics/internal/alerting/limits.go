package alerting

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Limits of evaluation and delivery.
const (
	RoundTimeout    = 10 * time.Second // for the rules of one owner
	MaxUserRules    = 3                // that are evaluated at once for users who are not administrators
	MaxRoundSamples = 20_000           // that the rules of one owner record in a round

	MaxNotifyBytes = 16 << 10
	MaxReceivers   = 16
	SendTimeout    = 10 * time.Second
	MaxBatch       = 64 // alerts in one request

	MaxEnded = 2000 // alerts that have ended and are remembered
	// KeepEnded is how long an alert that has ended waits for a receiver. Until then it also keeps a node with an old
	// state from bringing it back.
	KeepEnded = 24 * time.Hour
)

// A quota bounds something in the whole cluster. Users who are not administrators get half of it together.
type quota struct {
	what           string
	total, perUser int
}

var (
	fileQuota  = quota{"rule files", 500, 20}
	byteQuota  = quota{"bytes of rule files", 4 << 20, 256 << 10}
	ruleQuota  = quota{"rules", 2000, 100}
	alertQuota = quota{"pending and firing alerts", 2000, 100}
)

// usage is what counts against a quota for one owner.
type usage struct {
	of              Owner
	all, users, own int
}

func (u *usage) add(owner Owner, n int) {
	if u.all += n; !owner.Admin {
		u.users += n
	}
	if owner == u.of {
		u.own += n
	}
}

// left is how much more the owner may have, and the limit that says so.
func (q quota) left(u usage) (left, limit int, whose string) {
	left, limit, whose = q.total-u.all, q.total, "the cluster"
	if !u.of.Admin && q.total/2-u.users < left {
		left, limit, whose = q.total/2-u.users, q.total/2, "all users who are not administrators"
	}
	if !u.of.Admin && q.perUser-u.own < left {
		left, limit, whose = q.perUser-u.own, q.perUser, "one user"
	}
	return left, limit, whose
}

func ownerOf(f *dcpb.AlertingFile) Owner { return Owner{f.Owner, f.Admin} }

// checkQuotas refuses files in which an owner has too much.
func checkQuotas(files []*dcpb.AlertingFile, owner Owner) error {
	for _, c := range []struct {
		quota
		size func(*dcpb.AlertingFile) int
	}{
		{fileQuota, func(*dcpb.AlertingFile) int { return 1 }},
		{byteQuota, func(f *dcpb.AlertingFile) int { return int(f.Size) }},
		{ruleQuota, func(f *dcpb.AlertingFile) int { return int(f.Rules) }},
	} {
		used := usage{of: owner}
		for _, f := range files {
			used.add(ownerOf(f), c.size(f))
		}
		if left, limit, whose := c.left(used); left < 0 {
			return dc.Errorf(dc.TooLarge, "", "", "it would exceed the limit of %d %s for %s", limit, c.what, whose)
		}
	}
	return nil
}
