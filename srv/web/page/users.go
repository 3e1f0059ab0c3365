package page

import (
	"cmp"
	"context"
	"os/user"
	"strconv"
	"strings"
	"sync"
	"time"
)

// userNamesTimeout is how long an answer waits for the names of users, which need a quorum.
const userNamesTimeout = time.Second

// userNames names the uids of one answer. It asks the leader of meta at most once, and only if it must.
type userNames struct {
	machine map[uint32]string
	cluster func() map[uint32]string
}

func (p *page) userNames(ctx context.Context) userNames {
	return userNames{map[uint32]string{}, sync.OnceValue(func() map[uint32]string {
		if p.UserNames == nil || !p.mayRead(ctx, "auth/names.json") {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, userNamesTimeout)
		defer cancel()
		names, _ := p.UserNames(ctx) // without them the page shows numbers
		return names
	})}
}

// owner returns the name of a uid in the cluster, else on this machine.
func (n userNames) owner(uid uint32) string {
	if uid == 0 {
		return "root"
	}
	if name := n.cluster()[uid]; name != "" {
		return name
	}
	if n.machine[uid] == "" {
		n.machine[uid] = "uid " + decimal(uid)
		if u, err := user.LookupId(decimal(uid)); err == nil {
			n.machine[uid] = u.Username
		}
	}
	return n.machine[uid]
}

// complete returns what a node calls a uid, or the cluster's name if that is only the number.
func (n userNames) complete(uid uint32, onNode string) string {
	if onNode != decimal(uid) {
		return onNode
	}
	if uid == 0 {
		return "root"
	}
	return cmp.Or(n.cluster()[uid], onNode)
}

// source puts a name in place of the number in a log line's source user:UID or user:UID,job:JOB.
func (n userNames) source(source string) string {
	who, _, _ := strings.Cut(source, ",")
	digits, isUser := strings.CutPrefix(who, "user:")
	uid, err := strconv.ParseUint(digits, 10, 32)
	if !isUser || err != nil {
		return source
	}
	return "user:" + n.complete(uint32(uid), digits) + source[len(who):]
}

// filter returns the uid for a name that only the cluster knows, and any other word as it is.
func (n userNames) filter(word string) string {
	if _, err := user.Lookup(word); word != "" && err != nil {
		for uid, name := range n.cluster() {
			if name == word {
				return decimal(uid)
			}
		}
	}
	return word
}

func decimal(uid uint32) string { return strconv.FormatUint(uint64(uid), 10) }
