# Verifies the numbered blocks of /data/blocks, and then appends further ones to the open, locked file. Any error ends it.
use strict;
use warnings;
use Fcntl qw(:DEFAULT :flock);
use IO::Handle;

my ($count, $stopping) = (0, 0);
sub block { sprintf("%015d\n", $count) x 1024 }

STDOUT->autoflush;
$SIG{TERM} = sub { $stopping = 1 };
sysopen(my $file, "/data/blocks", O_RDWR | O_CREAT) or die "open: $!";
flock($file, LOCK_EX | LOCK_NB) or die "lock: $!";
while (1) {
    (sysread($file, my $found, length block()) // die "read: $!") or last;
    $found eq block() or die "block $count is wrong";
    $count++;
}
print "verified $count\n";
until ($stopping) {
    (syswrite($file, block()) // die "write: $!") == length block() or die "short write";
    $file->sync or die "fsync: $!";
    print "synced ", ++$count, "\n";
    select(undef, undef, undef, 0.5);
}
close($file) or die "close: $!";
