// Checks an archive that begins at entry 0, as docs/reference/archives.md describes it, with none of epochd's code.
// Prints the root and the consistency proof for every pair of sizes.
//
//	go run verify_archive.go ARCHIVE VKEY...
package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

// The members of each kind of object, in the leaf's order.
var members = map[string]string{
	"begun":    "time_ms backup",
	"granted":  "time_ms grant",
	"ended":    "time_ms grant cause by",
	"backup":   "origin size root time_ms",
	"grant":    "scope epoch holder principal metadata position",
	"position": "group term leader index offset",
}

// The byte before an object, if it has one.
var tags = map[string][]byte{"begun": {0}, "granted": {1}, "ended": {2}, "backup": {1}}

var causes = map[string]byte{
	"released": 0, "closed": 1, "ttl": 2, "stall_limit": 3, "transferred": 4,
	"revoked": 5, "restore": 6, "reissued": 7, "unclaimed": 8, "replaced": 9,
}

func encode(leaf []byte, name string, value any) []byte {
	switch value := value.(type) {
	case float64:
		return binary.AppendUvarint(leaf, uint64(value))
	case string:
		if name == "cause" {
			return append(leaf, causes[value])
		}
		return append(binary.AppendUvarint(leaf, uint64(len(value))), value...)
	case map[string]any:
		leaf = append(leaf, tags[name]...)
		for _, member := range strings.Fields(members[name]) {
			leaf = encode(leaf, member, value[member])
		}
		return leaf
	}
	return append(leaf, 0)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	lines := json.NewDecoder(must(os.Open(os.Args[1])))
	next := func() (object map[string]any, err error) {
		err = lines.Decode(&object)
		return
	}
	head := must(next())
	var keys []note.Verifier
	for _, key := range os.Args[2:] {
		keys = append(keys, must(note.NewVerifier(key)))
	}
	signed := must(note.Open([]byte(head["checkpoint"].(string)), note.VerifierList(keys...)))

	var stored []tlog.Hash
	tree := tlog.HashReaderFunc(func(indexes []int64) (hashes []tlog.Hash, _ error) {
		for _, index := range indexes {
			hashes = append(hashes, stored[index])
		}
		return
	})
	var size int64
	var root tlog.Hash
	for lines.More() {
		for kind, entry := range must(next()) {
			stored = append(stored, must(tlog.StoredHashes(size, encode(nil, kind, entry), tree))...)
			size++
		}
		root = must(tlog.TreeHash(size, tree))
		for old := int64(1); old <= size; old++ {
			fmt.Println(old, size, root, must(tlog.ProveTree(size, old, tree)))
		}
	}
	if signed.Text != fmt.Sprintf("%s\n%d\n%s\n", head["origin"], size, root) {
		log.Fatal("the entries do not hash to the signed root")
	}
	log.Println(len(signed.Sigs), "signatures")
}
