package kvfs_test

import "testing"

func TestGetObeysModes(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, rowsOfAnn, "")
	askAll(t, dir, []question{
		{"ben", "txn", `{"do":[{"get":"grp"}]}`, "succeeded:true,results:[key:grp,value:1]"},
		{"eve", "txn", `{"do":[{"get":"grp"}]}`, denied},
		{"eve", "txn", `{"do":[{"get":"closed/none"}]}`, denied},
		{"eve", "txn", `{"do":[{"put":"new","value":""},{"get":"own"}]}`, denied},
		{"eve", "txn", `{"do":[{"get":"new"}]}`, "succeeded:true,results:[key:new,absent:true]"},
	})
}

func TestPipeliningNeedsNoFinalizedUpgradeButGetDoes(t *testing.T) {
	dir, shut := tableForUsers(t)
	shut.Store(true)
	expect(t, dir, `exec 3<>.dc/txn; printf '{"do":[{"%s":"n"}]}\n' add get add >&3
		jq -r '.errno // .values.n' <&3`, "1\nEOPNOTSUPP\n2")
}

func TestTransactionsStayInOneRangeUntilTheUpgradeIsFinalized(t *testing.T) {
	dir, shut := tableForUsers(t)
	const ask = `exec 3<>.dc/txn; printf '{"do":[{"add":"a"},{"table":"%s","add":"%s"}]}\n' t b t z u a >&3
		jq -r '.errno // .values.a' <&3`
	shut.Store(true)
	expect(t, dir, "mkdir ../u; echo split m > .dc/ctl; "+ask, "1\nEXDEV\nEOPNOTSUPP")
	shut.Store(false)
	expect(t, dir, ask, "2\n3\n4")
}
