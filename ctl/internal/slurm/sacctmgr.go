package slurm

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// An association is a user and an account. There is no list of accounts, since sbatch accepts any. A user has the
// default one, that of $SBATCH_ACCOUNT, and those of their jobs that are kept.
type association struct{ user, account string }

var associationFields = fields[association]{
	{"", "Account", "", 10, func(a association) string { return a.account }},
	{"", "Cluster", "", 10, fixed[association](clusterName)},
	{"", "DefaultAccount", "Def Acct", 10, fixed[association](defaultAccount)},
	{"", "Partition", "", 10, fixed[association]("")},
	{"", "QOS", "", 20, fixed[association](onlyQOS)},
	{"", "User", "", 10, func(a association) string { return a.user }},
}

// A managerCall is a command line of sacctmgr.
type managerCall struct {
	*Env
	look
	withAccounts            bool
	users, accounts, format []string
}

func sacctmgr(ctx context.Context, e *Env, args []string) error {
	c := &managerCall{Env: e}
	words, err := e.parse(append(c.accountingOptions(), []option{
		{"associations", 's', "", "list a user once for each account", setFlag(&c.withAccounts)},
		{"immediate", 'i', "", "", ignore},
		{"readonly", 'r', "", "", ignore},
		associationFields.helpOption(e, 0),
	}...), args, anywhere)
	if err != nil {
		return err
	}
	return dispatch(ctx, words, []keyword{{"list", 1, c.list}, {"show", 2, c.list}})
}

func (c *managerCall) list(ctx context.Context, words []string) error {
	// An entity says which words are its names, its default format, and which part of an association makes a row.
	entity := func(names *[]string, format string, part func(association) association) action {
		return func(ctx context.Context, conditions []string) error {
			if err := c.readConditions(conditions, names); err != nil {
				return err
			}
			if c.withAccounts {
				format, part = "Cluster,Account,User", func(a association) association { return a }
			}
			return c.print(ctx, cmp.Or(strings.Join(c.format, ","), format), part)
		}
	}
	return dispatch(ctx, words, []keyword{
		{"users", 1, entity(&c.users, "User,DefaultAccount", func(a association) association {
			return association{user: a.user}
		})},
		{"accounts", 2, entity(&c.accounts, "Account", func(a association) association {
			return association{account: a.account}
		})},
		{"associations", 2, entity(nil, "Cluster,Account,User", func(a association) association { return a })},
		{"clusters", 2, entity(nil, "Cluster", func(association) association { return association{} })},
	})
}

// readConditions reads words such as user=ada and format=account. Others are added to names, if that is not nil.
func (c *managerCall) readConditions(words []string, names *[]string) error {
	for _, word := range words {
		key, value, valued := strings.Cut(word, "=")
		var list *[]string
		switch {
		case strings.EqualFold(word, "where"):
			continue
		case strings.EqualFold(word, "withassoc"):
			c.withAccounts = true
			continue
		case !valued:
			list, value = names, word
		case abbreviates(key, "names"):
			list = names
		case abbreviates(key, "format"):
			list = &c.format
		case abbreviates(key, "users"):
			list = &c.users
		case abbreviates(key, "accounts"):
			list = &c.accounts
		case abbreviates(key, "clusters") && value == clusterName:
			continue
		}
		if list == nil {
			return slurmErrorf("Unknown condition: %.60s", word)
		}
		*list = append(*list, strings.Split(value, ",")...)
	}
	return nil
}

func (c *managerCall) print(ctx context.Context, format string, part func(association) association) error {
	columns, err := associationFields.accountingFormat(format)
	if err != nil {
		return err
	}
	all, err := c.associations(ctx)
	if err != nil {
		return err
	}
	rows := map[association]bool{}
	for _, a := range all {
		if among(c.accounts, a.account) {
			rows[part(a)] = true
		}
	}
	return printTable(c.Stdout, c.look, columns, slices.SortedFunc(maps.Keys(rows), func(a, b association) int {
		return cmp.Or(cmp.Compare(a.user, b.user), cmp.Compare(a.account, b.account))
	}))
}

// associations returns those of the users that were named, or else of the caller and the owners of jobs.
func (c *managerCall) associations(ctx context.Context) (all []association, _ error) {
	names, q := c.idNames(), query{since: time.UnixMilli(0)}
	add := func(uid uint32, account string) {
		for _, account := range []string{defaultAccount, c.getenv("SBATCH_ACCOUNT"), account} {
			all = append(all, association{names.user(uid), cmp.Or(account, defaultAccount)})
		}
	}
	for _, name := range c.users {
		if uid, ok := c.uidOf(name); ok {
			q.uids = append(q.uids, uid)
			add(uid, "")
		}
	}
	if len(c.users) == 0 {
		add(uint32(os.Getuid()), "")
	} else if len(q.uids) == 0 {
		return nil, nil
	}
	jobs, err := c.jobs(ctx, q)
	for _, j := range jobs {
		add(j.UID, j.Account)
	}
	return all, err
}
