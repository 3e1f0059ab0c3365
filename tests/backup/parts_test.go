package backup

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/backup/store/storetest"
)

// takeToS3 makes a backup in a bucket, and returns a function that restores its files, the bank's table and the
// ledger's topic one by one. The cut has usually left renames, moves and publishes half done.
func takeToS3(b *bank) (restoreParts func(node)) {
	for name, value := range storetest.S3(b.t) {
		b.t.Setenv(name, value)
	}
	made := take(b, "s3://backups/dc", "", "")
	take(b, "s3://backups/tree", "--path /dc/data", "")
	return func(n node) {
		const restore = "dcctl backup restore s3://backups/dc "
		files := node{n.t, n.dir, n.t.TempDir()}
		n.sh(fmt.Sprintf(`export TMPDIR=%s
%[2]s /dc/topics/ledger --to $M/topics/restored &
%[2]s /dc/data --to %[3]s
%[2]s /dc/kv/bank --to $M/kv/restored
wait $!`, n.t.TempDir(), restore, files.path("data")))
		tree := node{n.t, n.dir, n.t.TempDir()}
		n.sh("dcctl backup restore s3://backups/tree /dc/data --to " + tree.path("data"))
		for coin := range coins {
			var asFile, asRow, inTree int
			for _, account := range accounts {
				if has(n.t, fileOf(files, account, coin), content(coin)) {
					asFile++
				}
				if has(n.t, fileOf(tree, account, coin), content(coin)) {
					inTree++
				}
				if has(n.t, n.path("kv/restored/%s-%d", account, coin), content(coin)[:100]) {
					asRow++
				}
			}
			if inTree != 1 {
				n.t.Errorf("the backup of one tree has coin %d as %d files, want one", coin, inTree)
			}
			if asFile != 1 || asRow != 1 {
				n.t.Errorf("coin %d was restored as %d files and %d rows, want one of each", coin, asFile, asRow)
			}
		}
		// A step's file comes before its message, and that before the next step.
		steps, _ := filepath.Glob(files.path("data/ledger/*"))
		messages := strings.Fields(n.sh("cat $M/topics/restored/log"))
		for step := 1; step <= made.most+1; step++ {
			published := slices.Contains(messages, strconv.Itoa(step))
			if published && step > len(steps) || !published && step < max(len(steps), made.least+1) {
				n.t.Errorf("of %d restored steps, the message of step %d is there: %t", len(steps), step, published)
			}
		}
	}
}
