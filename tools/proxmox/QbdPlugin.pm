# SPDX-License-Identifier: Apache-2.0
# The storage plugin for Proxmox VE (docs/internals/proxmox.md). It runs the command qbd, and keeps
# no state of its own.
#
# An "image" is Proxmox's name for a disk, such as vm-100-disk-0. Its volume is PREFIX.IMAGE.
# The plugin fences another node only after hosts_to_fence() or check_third_host().
#
# Proxmox aborts a task with an exception from a signal handler. Code that repeats a command
# therefore never uses eval, which would swallow that exception.
package PVE::Storage::Custom::QbdPlugin;

use strict;
use warnings;

use Digest::SHA qw(sha256_hex);
use Fcntl qw(LOCK_EX);
use IO::Select;
use JSON qw(decode_json);
use List::Util qw(any first max min);
use POSIX qw(WNOHANG);
use Time::HiRes qw(CLOCK_MONOTONIC clock_gettime sleep);

use PVE::Cluster;
use PVE::INotify;
use PVE::SSHInfo;

use base qw(PVE::Storage::Plugin);

use constant {
    API_MAX => 15,
    ATTEMPTS => 3,
    BLOCK_BYTES => 4096,
    EXIT_IN_USE => 3, # of qbd detach
    EXIT_NO_ANSWER => 255, # of ssh
    NAME_MAX => 63,
    STREAM_FORMAT => 'raw+size',
    TEMPLATE_SNAPSHOT => 'template',
};

# The tests replace these values.
our $QBD = '/usr/bin/qbd';
our $CONFIG_DIR = '/etc/pve';
our $RUN_DIR = '/var/run';
our %LIMIT_S = (
    # All storages share one loop for their status, but qbd needs over 2 s beside a dead server.
    status => 5,
    query => 20, # Proxmox allows a few seconds for a size, but a new leader may need longer.
    command => 120,
    closing => 10, # qemu and swtpm may still have a device open when Proxmox deactivates it.
    release => 30, # Proxmox ends a deletion after 60 s.
    cluster => 600, # Proxmox starts a guest only once at boot, when other servers may be down.
);

# A prefix has no dot, so the volumes of two different prefixes never overlap.
my $PREFIX = '[A-Za-z0-9][A-Za-z0-9_-]{0,31}';
my $IMAGE = qr/(vm|base)-([1-9][0-9]*)-[A-Za-z0-9_.-]+/;

push @PVE::Storage::Plugin::SHARED_STORAGE, 'qbd';

# ---- the command qbd ----

sub now_s { return clock_gettime(CLOCK_MONOTONIC) }

# Proxmox lets root log in on each of its nodes, and knows their addresses and host keys.
sub ssh_command {
    my ($node) = @_;
    my $info = PVE::SSHInfo::get_ssh_info($node);
    return map { /(.*)/s } PVE::SSHInfo::ssh_info_to_command($info, '-o', 'ConnectTimeout=10')->@*;
}

sub spawn {
    my ($node, $stdin, $stdout, $stderr, @arguments) = @_;

    # No shell gives these characters a meaning, so the words are also safe for ssh.
    my @words = map { /\A([\w.@\/=+-]+)\z/a ? $1 : die "qbd cannot take '$_'\n" } @arguments;
    my @command = ($node ? ssh_command($node) : (), $QBD, @words);

    my $pid = fork() // die "cannot start qbd: $!\n";
    return $pid if $pid;

    # Only the child runs the rest.
    delete @ENV{qw(BASH_ENV CDPATH ENV IFS QBD_DIR TERM)};
    $ENV{PATH} = '/usr/sbin:/usr/bin:/sbin:/bin';

    POSIX::dup2($stdin ? fileno($stdin) : POSIX::open('/dev/null'), 0);
    POSIX::dup2(fileno($stdout), 1);
    POSIX::dup2(fileno($stderr), 2);

    eval { no warnings 'exec'; exec { $command[0] } @command };
    syswrite($stderr, "cannot run $command[0]: $!\n");
    POSIX::_exit(127);
}

# Returns the contents of each pipe, or nothing if the time is over first. A limit of 0 is none.
sub read_pipes {
    my ($limit_s, @pipes) = @_;
    my ($open, $until) = (IO::Select->new(@pipes), now_s() + $limit_s);
    my %text = map { $_ => '' } @pipes;
    while ($open->count()) {
        return if $limit_s && now_s() > $until;
        for my $pipe ($open->can_read(0.1)) {
            my $n = sysread($pipe, $text{$pipe}, 65536, length($text{$pipe}));
            $open->remove($pipe) if defined($n) ? $n == 0 : !$!{EINTR};
        }
    }
    return map { /(.*)/s } @text{@pipes}; # The output of qbd is trusted, so this untaints it.
}

# A process that waits for a device cannot be killed, so the wait for its end is brief.
sub stop_child {
    my ($pid) = @_;
    for my $signal (qw(TERM KILL)) {
        kill($signal, $pid);
        for (1 .. 40) {
            return if waitpid($pid, WNOHANG);
            sleep(0.05);
        }
    }
}

# Returns the output and the error, of which one is undefined. The output of --json is decoded.
# After an error, a third result is the exit status, if qbd has exited.
# The first argument may be a hash with limit_s, the handles stdin and stdout, and another node on
# which the command runs.
sub try_qbd {
    my %how = ref($_[0]) ? shift->%* : ();
    my @arguments = @_;
    my $limit_s = $how{limit_s} // $LIMIT_S{command};
    local ($?, $@);

    pipe(my $out, my $child_out) or die "cannot start qbd: $!\n";
    pipe(my $err, my $child_err) or die "cannot start qbd: $!\n";
    my $pid = spawn(@how{qw(node stdin)}, $how{stdout} // $child_out, $child_err, @arguments);
    close($_) for $child_out, $child_err;

    my ($output, $errors) = eval { read_pipes($limit_s, $out, $err) };
    if (!defined($output)) {
        my $abort = $@;
        stop_child($pid); # It must not continue after Proxmox has released its lock.
        die $abort if $abort;
        return (undef, "qbd @arguments has not finished within $limit_s s, so its outcome is"
            . " unknown; see qbd status\n");
    }

    waitpid($pid, 0);
    return (undef, $errors || "qbd @arguments was killed, so its outcome is unknown\n", $? >> 8)
        if $?;

    $errors =~ s/^.*: Proxmox VE finds a disk .*\n//mg; # That warning is for commands by hand.
    warn $errors if $errors;
    return ((any { $_ eq '--json' } @arguments) ? decode_json($output) : $output, undef);
}

sub qbd {
    my ($output, $error) = try_qbd(@_);
    die $error if $error;
    return $output;
}

# Returns the volume, or undef if there is none, and the error. After a power failure, a manager
# may lead before a disk reports the volume. It then knows neither its size nor its hosts.
sub try_find_volume {
    my ($name, $limit_s) = @_;
    my ($list, $error) = try_qbd({ limit_s => $limit_s }, qw(volume list --json), $name);
    my $volume = $list && $list->[0];
    return ($volume, $error) if !$volume || $volume->{size_bytes};
    return (undef, "no disk of qbd reports the volume $name; see qbd status\n");
}

sub find_volume {
    my ($volume, $error) = try_find_volume(@_);
    die $error if $error;
    return $volume;
}

sub missing {
    my ($name) = @_;
    return "qbd has no volume $name that this node may use; see qbd volume list --all\n";
}

sub get_volume { return find_volume(@_) // die missing(@_) }

sub find_snapshot {
    my ($volume, $name) = split(/@/, shift);
    my $all = qbd(qw(snapshot list --json), $volume);
    return first { ($_->{name} // '') eq $name } @$all;
}

sub get_snapshot {
    my ($name) = @_;
    return find_snapshot($name) // die "qbd has no snapshot $name; see qbd snapshot list\n";
}

# ---- names ----

sub prefix_of {
    my ($scfg) = @_;
    return $1 if ($scfg->{'qbd-prefix'} // '') =~ /\A($PREFIX)\z/;
    die "this qbd storage has no valid qbd-prefix; remove it, and add it with pvesm add\n";
}

# A linked clone is called TEMPLATE/IMAGE, so that Proxmox protects its template.
sub parse_volname {
    my ($class, $volname) = @_;
    my ($base, undef, $base_owner, $image, $kind, $owner) =
        $volname =~ m{\A(?:(?=base-)($IMAGE)/)?($IMAGE)\z}
        or die "'$volname' cannot be a disk on qbd; use vm-ID-NAME, with letters, digits and _.-\n";
    return ('images', $image, $owner, $base, $base_owner, $kind eq 'base' ? 1 : undef, 'raw');
}

sub disk_of {
    my ($storeid, $scfg, $volname) = @_;
    my %disk = (storage => $storeid);
    (undef, @disk{qw(image owner base base_owner is_template)}) =
        __PACKAGE__->parse_volname($volname);
    $disk{volume} = prefix_of($scfg) . ".$disk{image}";
    die "$disk{volume} has more than ${\NAME_MAX} characters; choose a shorter name\n"
        if length($disk{volume}) > NAME_MAX;
    return \%disk;
}

# Returns VOLUME or VOLUME@SNAPSHOT. The "pve-" keeps Proxmox's snapshots apart from those that
# qbd's schedules and backups take and delete.
sub export_of {
    my ($disk, $snapname) = @_;
    return $disk->{volume} . ($disk->{is_template} ? '@' . TEMPLATE_SNAPSHOT : '') if !$snapname;
    return "$disk->{volume}\@pve-$1" if $snapname =~ /\A([\w.-]{1,59})\z/a;
    die "'$snapname' cannot be a snapshot on qbd; use up to 59 letters, digits and _.-\n";
}

# Returns undef if the volume does not belong to the storage.
sub image_of {
    my ($scfg, $volume) = @_;
    my $prefix = prefix_of($scfg);
    return ($volume // '') =~ /\A\Q$prefix\E\.($IMAGE)\z/ ? $1 : undef;
}

sub with_base {
    my ($base, $image) = @_;
    return $base ? "$base/$image" : $image;
}

sub filesystem_path {
    my ($class, $scfg, $volname, $snapname) = @_;
    my $disk = disk_of(undef, $scfg, $volname);
    my $path = '/dev/qbd/' . export_of($disk, $snapname);
    return wantarray ? ($path, $disk->{owner}, 'images') : $path;
}

# ---- the guests of a disk ----

sub read_file {
    my ($path) = @_;
    open(my $file, '<', $path) or return undef;
    local $/;
    return scalar(<$file>);
}

# Returns the guests whose present configuration has the disk, or else its owner. It reads the
# files, because Proxmox's cached list of guests can be older than a recovery by HA.
sub guests_of {
    my ($disk) = @_;

    # A line such as "scsi0: STORAGE:IMAGE,size=1G" uses the disk, but one with "unused0:" does not.
    my $volid = qr{\Q$disk->{storage}\E:(?:[^/,\s]+/)?\Q$disk->{image}\E};
    my $name = qr{$volid|/dev/qbd/\Q$disk->{volume}\E};
    my $entry = qr{^(?!unused)[\w.-]+:(?:.*[\h=,])?$name(?:[,\s]|$)}m;

    my (@users, @owners);
    for my $path (glob("$CONFIG_DIR/nodes/*/{qemu-server,lxc}/*.conf")) {
        my ($node, $id) = $path =~ m{([^/]+)/[^/]+/([0-9]+)\.conf\z} or next;
        my $text = read_file($path);
        if (!defined($text)) {
            die "cannot read $path: $!\n" if -l $path || -e $path;
            return guests_of($disk); # The guest has just moved.
        }

        $text =~ s/^\[.*//ms; # Snapshots and pending changes follow.
        my $guest = { id => $id, node => $node, uses => scalar($text =~ $entry) };
        $guest->{may_migrate} = $text =~ /^lock:\s*migrate/m;
        push @users, $guest if $guest->{uses};
        push @owners, $guest if $id == $disk->{owner};
    }
    return @users ? @users : @owners;
}

sub qemu_runs_here {
    my ($id) = @_;
    my $file = "qemu-server/$id.pid";
    my ($pid) = (read_file("$RUN_DIR/$file") // '') =~ /\A([0-9]+)/ or return 0;
    return index(read_file("/proc/$pid/cmdline") // '', $file) >= 0;
}

# The monitor of a running container listens on this abstract socket.
sub container_runs_here {
    my ($id) = @_;
    return index(read_file('/proc/net/unix') // '', " \@/var/lib/lxc/$id/command\n") >= 0;
}

sub other_hosts {
    my ($volume) = @_;
    return grep { $_ ne PVE::INotify::nodename() } @{ $volume->{attached_hosts} };
}

# The lock of a guest that belongs to this node but does not run is left from a failed migration.
sub is_migrating {
    my ($guest) = @_;
    return $guest->{may_migrate}
        && ($guest->{node} ne PVE::INotify::nodename() || qemu_runs_here($guest->{id}));
}

# Returns the reason why this node must not fence the hosts, or undef.
sub fence_objection {
    my ($disk, @hosts) = @_;
    my $foreign_host = first { !-d "$CONFIG_DIR/nodes/$_" } @hosts;
    return "$foreign_host is no node of this Proxmox cluster" if defined($foreign_host);

    my @guests = guests_of($disk) or return 'no guest has this disk';
    for my $guest (@guests) {
        return "guest $guest->{id} is on $guest->{node}"
            if $guest->{node} ne PVE::INotify::nodename();
        return "guest $guest->{id} is migrating" if is_migrating($guest);
    }
    return PVE::Cluster::check_cfs_quorum(1) ? undef : 'this node has no quorum';
}

sub refuse_fence {
    my ($disk, $objection, @hosts) = @_;
    die "$disk->{volume} is attached to @{[join(' and ', @hosts)]}, and this node does not take it"
        . " because $objection. If it is unused there, run: qbd detach $disk->{volume}"
        . " --host $hosts[0] --force\n";
}

# Returns why the node has not released the disk, or undef. It dies if the disk is in use there.
# Only that node can tell whether a program, such as a copy, still has the device open.
sub ask_to_release {
    my ($disk, $host) = @_;
    # get_ssh_info() dies without an address, which Proxmox may lack for a node that is down.
    return "$host has no known address" if !PVE::Cluster::remote_node_ip($host, 1);
    my %how = (node => $host, limit_s => $LIMIT_S{release});
    my (undef, $error, $status) = try_qbd(\%how, 'detach', $disk->{volume}, "--host=$host");
    return undef if !$error;

    $error = join(' ', split(' ', $error));
    $status //= EXIT_NO_ANSWER;
    die "$disk->{volume} is in use on $host, although no guest has it. That node says: $error\n"
        if $status == EXIT_IN_USE;
    return "$host " . ($status == EXIT_NO_ANSWER ? 'does not answer' : 'keeps it') . " ($error)";
}

# Returns the hosts that this node must fence to get the disk, and dies if it may not. If no guest
# has the disk in its configuration, it first asks the nodes to release it. The target of a
# migration is not asked, because its qemu may be about to open a new disk.
sub hosts_to_fence {
    my ($disk, @hosts) = @_;
    my %cause;
    if (@hosts && !any { $_->{uses} || is_migrating($_) } guests_of($disk)) {
        @hosts = grep { !-d "$CONFIG_DIR/nodes/$_" || ($cause{$_} = ask_to_release($disk, $_)) }
            @hosts;
    }

    my $objection = @hosts && fence_objection($disk, @hosts);
    return @hosts if !$objection;
    refuse_fence($disk, join(', and ', $objection, grep { $_ } @cause{@hosts}), @hosts);
}

# A migration fences each host that is neither its source nor its target.
sub check_third_host {
    my ($disk, $host) = @_;
    refuse_fence($disk, "$host is no node of this Proxmox cluster", $host)
        if !-d "$CONFIG_DIR/nodes/$host";
    my $guest = first { $_->{node} eq $host } guests_of($disk) or return;
    refuse_fence($disk, "guest $guest->{id} is on $host", $host);
}

# ---- attachments ----

# Orders the tasks of this node that attach or detach a volume. The result holds the lock.
sub lock_volume {
    my ($export) = @_;
    my $path = "$RUN_DIR/qbd-proxmox/" . ($export =~ s/@.*//r);
    mkdir("$RUN_DIR/qbd-proxmox", 0700);
    open(my $lock, '>>', $path) or die "cannot open $path: $!\n";
    until (flock($lock, LOCK_EX)) {
        die "cannot lock $path: $!\n" if !$!{EINTR};
    }
    return $lock;
}

sub attachments { return qbd(qw(attach --list --json))->@* }

# Returns the options of qbd attach, or dies if this node must not have the volume.
sub attach_options {
    my ($disk, $volume) = @_;
    my @others = other_hosts($volume);

    # Proxmox sets this variable on the target of a live migration.
    if (my $source = $ENV{PVE_MIGRATED_FROM}) {
        if (any { $_ eq $source } @others) {
            check_third_host($disk, $_) for grep { $_ ne $source } @others;
        }
        # A migration from a local storage fills a new volume, which the source never attaches.
        # For any other volume, --beside keeps a fenced guest from escaping to this node.
        my $is_new = !@others && !any { $_->{uses} } guests_of($disk);
        return $is_new ? () : "--beside=$source";
    }

    return if !@others;
    # The other host may be the second side of a migration. If no qemu runs here, the device is
    # left from a failed migration, and its source must be fenced like any other host.
    return if -b "/dev/qbd/$disk->{volume}" && any { qemu_runs_here($_->{id}) } guests_of($disk);

    my @fenced = hosts_to_fence($disk, @others);
    return @fenced ? '--force' : ();
}

# The backup of a running guest activates its disks again, which should need no manager.
sub serves_running_guest {
    my ($disk, $export) = @_;
    return 0 if $export ne $disk->{volume} || $ENV{PVE_MIGRATED_FROM};
    return 0 if !-b "/dev/qbd/$export" || !qemu_runs_here($disk->{owner});
    return any { $_->{volume} eq $export && $_->{state} eq 'connected' } attachments();
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    my $export = export_of($disk, $snapname);
    return 1 if serves_running_guest($disk, $export);

    # Each attempt decides again, because HA may move the guest while this node waits.
    my ($until, $failures) = (now_s() + $LIMIT_S{cluster}, 0);
    while (1) {
        my ($volume, $error) = try_find_volume($disk->{volume});
        if (!$error) {
            die missing($disk->{volume}) if !$volume;
            ensure_template_snapshot($disk) if $disk->{is_template} && !$snapname;
            my $lock = lock_volume($export);
            my @options = $export =~ /@/ ? () : attach_options($disk, $volume);
            (undef, $error) = try_qbd('attach', $export, '--guest', @options);
            return 1 if !$error;
            $failures++ if $volume->{health} ne 'unavailable';
        }

        die $error if $failures == ATTEMPTS || now_s() > $until;
        warn "trying again to attach $export: $error";
        sleep(2);
    }
}

# Returns the error, if any. It repeats the command only while the device is in use.
sub try_detach {
    my ($export) = @_;
    return undef if !-b "/dev/qbd/$export" && !any { $_->{volume} eq $export } attachments();
    my $until = now_s() + $LIMIT_S{closing};
    while (1) {
        my (undef, $error, $status) = try_qbd('detach', $export);
        return $error if ($status // 0) != EXIT_IN_USE || now_s() > $until;
        sleep(0.5);
    }
}

sub detach {
    my ($export) = @_;
    my $lock = lock_volume($export);
    my $error = try_detach($export);
    die $error if $error;
}

# Returns true if a stopped guest has left writes in its device that wait, or that have failed.
sub has_stuck_writes {
    my ($disk) = @_;
    return 0 if any { qemu_runs_here($_->{id}) || container_runs_here($_->{id}) } guests_of($disk);
    return any { $_->{state} eq 'waiting' || $_->{lost_writes} }
        grep { $_->{volume} eq $disk->{volume} } attachments();
}

# Detaches a disk whose contents are no longer wanted, even if the cluster is full. The flush of
# the first attempt may be what makes the writes wait.
sub discard_device {
    my ($disk) = @_;
    my $lock = lock_volume($disk->{volume});
    if (!has_stuck_writes($disk)) {
        my $error = try_detach($disk->{volume}) or return;
        die $error if !has_stuck_writes($disk);
    }
    warn "discarding the writes to $disk->{volume} that have not reached the cluster\n";
    qbd(qw(detach --force), "/dev/qbd/$disk->{volume}");
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    detach(export_of(disk_of($storeid, $scfg, $volname), $snapname));
    return 1;
}

# Proxmox leaves volumes active, even on a node that their guest has left.
sub detach_everywhere {
    my ($disk, $volume, %how) = @_;
    my @others = other_hosts($volume);
    my @fenced = hosts_to_fence($disk, @others);

    # This node may have attached the volume and its snapshots.
    my @here = grep { /\A\Q$disk->{volume}\E(?:@|\z)/ } map { $_->{volume} } attachments();
    for my $export (@here) {
        if ($how{discard} && $export eq $disk->{volume}) {
            discard_device($disk);
        } else {
            detach($export);
        }
    }

    for my $host (@fenced) { # The steps before this one may have taken long.
        qbd('detach', $disk->{volume}, "--host=$_", '--force') for hosts_to_fence($disk, $host);
    }

    # An interrupted qbd attach can leave a token that the list of attachments lacks.
    my $has_token = $volume->{attached_hosts}->@* > @others;
    my $was_listed = any { $_ eq $disk->{volume} } @here;
    qbd('detach', $disk->{volume}) if $has_token && !$was_listed;
}

# qbd-proxmox.service calls this at boot, because a node that has crashed never deactivates.
sub release_leftovers {
    PVE::Cluster::cfs_update(1);
    my @storages = grep { $_->{type} eq 'qbd' } values PVE::Storage::config()->{ids}->%*;
    my $errors = '';
    for my $export (map { $_->{volume} } grep { $_->{type} eq 'device' } attachments()) {
        next if !any { image_of($_, $export =~ s/@.*//r) } @storages;
        my $lock = lock_volume($export);
        $errors .= (try_qbd('detach', $export))[1] // '' if !-b "/dev/qbd/$export";
    }
    die $errors if $errors;
    return;
}

# ---- the storage ----

# Proxmox refuses a version above its own, and warns of a lower one at each command.
sub api { return min(PVE::Storage::APIVER(), API_MAX) }

sub type { return 'qbd' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1, rootdir => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => {},
    };
}

# All plugins share these names, and Proxmox loads no storage at all if two define the same one.
sub properties {
    return {
        'qbd-replicas' => {
            description => 'The number of copies of new disks. Two come with a witness.',
            type => 'string',
            enum => [qw(1 2 3 5)],
        },
        'qbd-erasure' => {
            description => 'Store new disks with this erasure code instead of copies.',
            type => 'string',
            enum => ['2+1'],
        },
        'qbd-class' => {
            description => 'Put new disks only on qbd disks of this class, such as ssd.',
            type => 'string',
            pattern => '[A-Za-z0-9_.-]{1,15}',
        },
        'qbd-schedule' => {
            description => 'Give new disks a schedule of snapshots and backups from this template.',
            type => 'string',
            pattern => '[A-Za-z0-9_.-]{1,63}',
        },
        'qbd-prefix' => {
            description => 'The beginning of the names of the volumes. No two storages may share'
                . ' it, even in different clusters.',
            type => 'string',
            pattern => $PREFIX,
        },
    };
}

sub options {
    return {
        'qbd-prefix' => { optional => 1, fixed => 1 },
        map { $_ => { optional => 1 } }
            qw(qbd-replicas qbd-erasure qbd-class qbd-schedule content nodes bwlimit disable),
    };
}

# Two Proxmox clusters may have the same names for their storages and guests, but have different
# certificate authorities. A storage that is removed and added again gets its old prefix.
#
# Its 9 characters leave 53 for an image. Kubernetes on Proxmox needs them for vm-ID-pvc-UUID with
# the longest ID.
sub default_prefix {
    my ($storeid) = @_;
    my $path = "$CONFIG_DIR/pve-root-ca.pem";
    my $authority = read_file($path) or die "cannot read $path; add the option --qbd-prefix\n";
    return 'pve' . substr(sha256_hex("$storeid\n$authority"), 0, 6);
}

sub on_add_hook {
    my ($class, $storeid, $scfg) = @_;
    die "give either qbd-replicas or qbd-erasure\n"
        if $scfg->{'qbd-replicas'} && $scfg->{'qbd-erasure'};

    $scfg->{'qbd-prefix'} //= default_prefix($storeid);
    my ($prefix, $all) = (prefix_of($scfg), PVE::Storage::config()->{ids});
    my $twin = first { $_ ne $storeid && ($all->{$_}->{'qbd-prefix'} // '') eq $prefix } keys %$all;
    die "the storage $twin already has the qbd-prefix $prefix; choose another one\n" if $twin;
    return undef;
}

my $qbd_host = '';

# It needs no manager, because a guest that starts at boot must get as far as activate_volume().
sub activate_storage {
    my $node = PVE::INotify::nodename();
    $qbd_host = qbd(qw(host name)) =~ s/\n//r if $qbd_host ne $node;
    return 1 if $qbd_host eq $node;
    die "this node is $node in Proxmox but $qbd_host in qbd, so a migration could fence the wrong"
        . " host; remove $qbd_host from qbd, and let it join again with --name $node\n";
}

# Returns the total, the available and the used bytes after replication, and 1 for "active".
sub status {
    my ($class, $storeid, $scfg) = @_;
    my $status = qbd({ limit_s => $LIMIT_S{status} }, qw(status --json));
    die "no manager of qbd leads; see qbd status\n" if !$status->{leader};

    my $space = $status->{capacity};
    my $wanted = $scfg->{'qbd-class'} // $space->{default_class} // 'any';
    $space = first { $_->{name} eq $wanted } $space->{classes}->@* if $wanted ne 'any';
    die "qbd has no disk of the class $wanted; see qbd disk list\n" if !$space;

    # qbd reports the available space for its usual number of copies, which may not be this one.
    my ($copies) = ($scfg->{'qbd-replicas'} || $space->{replicas} || 1) =~ /([0-9]+)/;
    $copies = 1.5 if $scfg->{'qbd-erasure'};
    my $available = int($space->{available_bytes} * $space->{replicas} / $copies);
    my $used = int($space->{used_bytes} / $copies);
    return ($available + $used, $available, $used, 1);
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;
    my @features =
        $snapname ? qw(copy snapshot)
        : disk_of($storeid, $scfg, $volname)->{is_template} ? qw(copy clone sparseinit)
        : qw(copy snapshot sparseinit template rename);
    return (any { $_ eq $feature } @features) ? 1 : undef;
}

# ---- disks ----

sub template_of {
    my ($scfg, $volume) = @_;
    my $base = $volume->{base} // {};
    my $image = image_of($scfg, $base->{volume}) // '';
    return $image =~ /\Abase-/ && ($base->{snapshot} // '') eq TEMPLATE_SNAPSHOT ? $image : undef;
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist, $cache) = @_;
    my @images;
    for my $volume (($cache->{qbd_volumes} //= qbd(qw(volume list --json)))->@*) {
        my $image = image_of($scfg, $volume->{name}) // next;
        my $base = template_of($scfg, $volume);
        my $owner = disk_of($storeid, $scfg, $image)->{owner};
        my $volid = "$storeid:" . with_base($base, $image);

        # Proxmox asks for a list of disks, for the disks of one guest, or for all.
        my $is_wanted = $vollist ? (any { $_ eq $volid } @$vollist) : !$vmid || $vmid == $owner;
        next if !$is_wanted;

        push @images, {
            volid => $volid,
            vmid => $owner,
            format => 'raw',
            size => $volume->{size_bytes},
            used => $volume->{used_bytes},
            $base ? (parent => $base) : (),
        };
    }
    return \@images;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    my $limit_s = $timeout ? max($timeout, $LIMIT_S{query}) : undef;
    my $volume = get_volume(disk_of($storeid, $scfg, $volname)->{volume}, $limit_s);
    return $volume->{size_bytes} if !wantarray;
    return ($volume->{size_bytes}, 'raw', $volume->{used_bytes}, template_of($scfg, $volume));
}

# A larger unit would break the move of a running guest's disk, which needs equal sizes.
sub whole_blocks {
    my ($bytes) = @_;
    return sprintf('%.0f', POSIX::ceil($bytes / BLOCK_BYTES) * BLOCK_BYTES);
}

# Proxmox reserves this exact form for the scratch data of a backup. A user's disk may have any
# other name, even that of saved memory.
sub is_temporary { return $_[0]->{image} =~ /\Avm-[0-9]+-fleece-[0-9]+\z/ }

sub creation_options {
    my ($scfg, $disk) = @_;
    my @keys = (qw(replicas erasure class), is_temporary($disk) ? () : 'schedule');
    return map { $scfg->{"qbd-$_"} ? "--$_=" . $scfg->{"qbd-$_"} : () } @keys;
}

# Without a name, it chooses a free one.
sub new_disk {
    my ($storeid, $scfg, $vmid, $name) = @_;
    $name ||= __PACKAGE__->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    my $disk = disk_of($storeid, $scfg, $name);
    $vmid ||= $disk->{owner};
    die "'$name' cannot be a new disk of guest $vmid; use vm-$vmid-NAME\n"
        if index($name, "vm-$vmid-") != 0;
    return $disk;
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $name, $size_kib) = @_;
    die "qbd stores no disks in the format $format; choose raw\n" if $format ne 'raw';

    # The name of a memory state includes that of its snapshot. Proxmox uses the returned name.
    my $room = NAME_MAX - length(prefix_of($scfg) . '.');
    $name = substr($name, 0, $room - 9) . '-' . substr(sha256_hex($name), 0, 8)
        if $name && $name =~ /\Avm-[0-9]+-state-/ && length($name) > $room;

    my $disk = new_disk($storeid, $scfg, $vmid, $name);
    my @options = ('--sector-size=512', creation_options($scfg, $disk));
    qbd(qw(volume create), $disk->{volume}, whole_blocks($size_kib * 1024), @options);
    return $disk->{image};
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    # If the volume is gone, --now would destroy an entry of the trash that had its name.
    my $volume = find_volume($disk->{volume}) // return undef;
    detach_everywhere($disk, $volume, discard => 1);

    # qbd refuses --now if an entry of the trash had this name. The image then joins that entry.
    if (is_temporary($disk)) {
        my (undef, $error) = try_qbd(qw(volume delete --yes), $disk->{volume}, '--now');
        return undef if !$error;
    }
    qbd(qw(volume delete --yes), $disk->{volume});
    return undef;
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $size_bytes, $running, $snapname) = @_;
    my $export = export_of(disk_of($storeid, $scfg, $volname), $snapname);
    die "$export is read-only and cannot grow; grow a clone of it\n" if $export =~ /@/;
    qbd(qw(volume resize --wait), $export, whole_blocks($size_bytes));
    return 1;
}

# After an error, the guest's configuration keeps the old name. A rename that has only lost its
# reply must therefore count as a success.
sub rename_to {
    my ($volume, $name) = @_;
    my $error;
    for (1 .. ATTEMPTS) {
        (undef, $error) = try_qbd(qw(volume rename), $volume->{name}, $name);
        return if !$error;

        # The id shows whether the volume with the new name is this one.
        my ($found) = try_qbd(qw(volume list --json), $name);
        next if !$found || !@$found;
        return if $found->[0]->{id} eq $volume->{id};
        die $error;
    }
    die $error . "If the disk is missing later, run: qbd volume rename $name $volume->{name}\n";
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $target_vmid, $target_name) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    die "$volname belongs to a template, and cannot be renamed\n" if $disk->{is_template};
    my $target = new_disk($storeid, $scfg, $target_name ? undef : $target_vmid, $target_name);
    my $volume = get_volume($disk->{volume});
    detach_everywhere($disk, $volume);
    rename_to($volume, $target->{volume});
    return "$storeid:" . with_base($disk->{base}, $target->{image});
}

# ---- snapshots and templates ----

sub volume_snapshot_needs_fsfreeze { return 1 }

sub delete_snapshot {
    my ($export) = @_;
    qbd(qw(snapshot delete --yes), $export) if find_snapshot($export);
}

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    # Proxmox reserves this name for the backup of a container. A killed backup leaves its snapshot.
    $class->volume_snapshot_delete($scfg, $storeid, $volname, $snapname) if $snapname eq 'vzdump';
    qbd(qw(snapshot create --no-freeze), export_of(disk_of($storeid, $scfg, $volname), $snapname));
    return undef;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    die "specify the snapshot of $volname\n" if !$snapname;
    my $export = export_of(disk_of($storeid, $scfg, $volname), $snapname);
    # A killed backup may also leave its mount. The device is read-only, so no write is lost.
    qbd(qw(detach --force), "/dev/qbd/$export") if $snapname eq 'vzdump' && -b "/dev/qbd/$export";
    detach($export);
    delete_snapshot($export);
    return undef;
}

# Proxmox asks this for all disks before it stops the guest and rolls the first one back.
sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    get_snapshot(export_of($disk, $snapname));
    hosts_to_fence($disk, other_hosts(get_volume($disk->{volume})));
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    my $export = export_of($disk, $snapname);
    my ($size, $volume) = (get_snapshot($export)->{size_bytes}, get_volume($disk->{volume}));
    detach_everywhere($disk, $volume, discard => 1);
    qbd({ limit_s => 0 }, qw(volume rollback --yes --quiet), $export);
    return undef if $volume->{size_bytes} <= $size;

    # The guest's configuration and its saved memory expect the old size. The contents need no
    # check, because they had that size, and this node may not be allowed to read them.
    my $shrunk = qbd(qw(volume resize --shrink --allow-short --yes --json), $disk->{volume}, $size);
    # The rollback has emptied the removed range, so the shrink needs no undo.
    delete_snapshot("$disk->{volume}\@$shrunk->{undo}{snapshot}") if $shrunk->{undo};
    return undef;
}

# The rename comes last, so an interruption leaves an ordinary disk or a complete template.
sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    my $disk = disk_of($storeid, $scfg, $volname);
    die "$volname already belongs to a template\n" if $disk->{is_template};
    my $template = disk_of($storeid, $scfg, $disk->{image} =~ s/\Avm-/base-/r);
    if (my $volume = find_volume($disk->{volume})) {
        my $snapshot = "$disk->{volume}\@" . TEMPLATE_SNAPSHOT;
        detach_everywhere($disk, $volume);
        delete_snapshot($snapshot); # That of an interrupted attempt lacks the later writes.
        qbd(qw(snapshot create --no-freeze), $snapshot);
        rename_to($volume, $template->{volume});
    } elsif (!find_volume($template->{volume})) {
        die missing($disk->{volume});
    }
    return with_base($disk->{base}, $template->{image});
}

# A mirror or a restore brings a template's data without its snapshot. Proxmox never writes to a
# template, so a new snapshot has the same contents. Another node may take it at the same time.
sub ensure_template_snapshot {
    my ($template) = @_;
    my $export = export_of($template);
    return if find_snapshot($export);
    my (undef, $error) = try_qbd(qw(snapshot create --no-freeze), $export);
    die $error if $error && !find_snapshot($export);
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;
    my $template = disk_of($storeid, $scfg, $volname);
    die "only a template can have linked clones; make a full clone of $volname\n"
        if !$template->{is_template} || $snapname;
    my $disk = new_disk($storeid, $scfg, $vmid);
    ensure_template_snapshot($template);
    qbd(qw(volume clone), export_of($template), $disk->{volume}, creation_options($scfg, $disk));
    return with_base($template->{image}, $disk->{image});
}

# ---- streams: the size in 8 bytes, little-endian, and then the data ----

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $since, $with_snapshots) = @_;
    return defined($since) || $with_snapshots ? () : STREAM_FORMAT;
}

sub volume_export_formats { return volume_import_formats(@_) }

sub check_stream {
    my ($format, $since, $with_snapshots) = @_;
    die "qbd transfers only whole disks without snapshots, in the format ${\STREAM_FORMAT}\n"
        if $format ne STREAM_FORMAT || defined($since) || $with_snapshots;
}

sub volume_export {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, @history) = @_;
    check_stream($format, @history);
    my $disk = disk_of($storeid, $scfg, $volname);
    ensure_template_snapshot($disk) if $disk->{is_template} && !$snapname;
    my $export = export_of($disk, $snapname);
    my $size = ($export =~ /@/ ? get_snapshot($export) : get_volume($export))->{size_bytes};
    (syswrite($stream, pack('Q<', $size)) // 0) == 8 or die "cannot export $export: $!\n";
    qbd({ stdout => $stream, limit_s => 0 }, qw(volume export --quiet), $export, '-');
    return undef;
}

sub read_size {
    my ($stream) = @_;
    my $header = '';
    while (length($header) < 8) {
        my $n = sysread($stream, $header, 8 - length($header), length($header));
        die "the stream has ended before its size\n" if defined($n) ? $n == 0 : !$!{EINTR};
    }
    return unpack('Q<', $header);
}

# Proxmox holds no lock here. qbd names the volume only when it is complete, and replaces none.
sub volume_import {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, @rest) = @_;
    my ($since, $with_snapshots, $may_rename) = @rest;
    check_stream($format, $since, $with_snapshots);
    my $wanted = disk_of($storeid, $scfg, $volname);

    # A template arrives as an ordinary disk, so neither form of its name may exist.
    my $name = $wanted->{image} =~ s/\Abase-/vm-/r;
    my $is_taken = any { $_->{volid} =~ s{.*[:/](?:vm|base)-}{vm-}r eq $name }
        $class->list_images($storeid, $scfg, $wanted->{owner})->@*;
    die "$storeid:$wanted->{image} already exists\n" if $is_taken && !$may_rename;

    my $disk = new_disk($storeid, $scfg, $wanted->{owner}, $is_taken ? undef : $name);
    my @options = (qw(--quiet --format=raw --sector-size=512), creation_options($scfg, $disk));

    # The stream states its length. A guest's wrong partition table must not prevent its move.
    push @options, '--allow-short';
    push @options, '--size=' . read_size($stream);
    qbd({ stdin => $stream, limit_s => 0 }, qw(volume import -), $disk->{volume}, @options);

    return "$storeid:$disk->{image}" if !$wanted->{is_template};
    return "$storeid:" . $class->create_base($storeid, $scfg, $disk->{image});
}

1;
