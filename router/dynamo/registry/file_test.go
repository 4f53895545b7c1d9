package registry

import (
	"os"
	"strings"
	"testing"
)

// Dynamo's indexer can renew only a file that it owns. A user who cannot give it one must say so.
func TestRestoredFileBelongsToDynamosUser(t *testing.T) {
	const dynamosUser = 54321
	f := &files{root: t.TempDir()}
	read := func(key Key) *Record {
		found, err := readRecord(f.path(key), file{})
		if err != nil {
			t.Fatal(err)
		}
		return found.record
	}
	theirs := &Record{Type: Endpoint, Namespace: "ns", Component: "c", Endpoint: "kv_indexer_query", owner: OwnerOf(dynamosUser)}
	fallbackKey, fallback := NewFallback(KeyOf(theirs), theirs)
	if err := f.Replace(t.Context(), fallbackKey, nil, fallback); err != nil {
		t.Fatal(err)
	}
	mayGive := os.Lchown(f.path(fallbackKey), dynamosUser, -1) == nil
	key, restored := read(fallbackKey).Restored(fallbackKey)
	err := f.Replace(t.Context(), key, nil, restored)
	switch {
	case !mayGive:
		if err == nil || !strings.Contains(err.Error(), "as that user or as root") {
			t.Errorf("without the right to give a file away: %v", err)
		}
	case err != nil:
		t.Error(err)
	case read(key).owner != theirs.owner:
		t.Errorf("the file belongs to %v", read(key).owner)
	}
}
