# SPDX-License-Identifier: Apache-2.0
# Stand-ins for the few parts of Proxmox VE that the plugin uses. They have the documented behavior,
# and none of Proxmox's code.
package StandIns;

use strict;
use warnings;

use JSON qw(decode_json encode_json);

our %node = (quorum => 1, api => 15); # The driver adds the name and config_dir.

$INC{"PVE/$_.pm"} = __FILE__ for qw(Cluster INotify SSHInfo Storage Storage/Plugin);

sub PVE::INotify::nodename { return $node{name} }

sub PVE::Cluster::cfs_update { }

sub PVE::Cluster::check_cfs_quorum { return $node{quorum} || ($_[0] ? 0 : die "no quorum\n") }

# An address comes from the cluster's file system, so it is tainted.
sub PVE::Cluster::remote_node_ip {
    my ($name, $may_fail) = @_;
    return "$name.example" . substr($^X, 0, 0) if $name ne ($node{unresolved} // '');
    die "cannot resolve $name\n" if !$may_fail;
    return;
}

sub PVE::SSHInfo::get_ssh_info {
    return { name => $_[0], ip => scalar(PVE::Cluster::remote_node_ip($_[0])) };
}

# As with ssh, a shell gets the words after the destination as one line, in a new environment. Each
# node has a script "qbd" in its directory. A node without one does not answer.
sub PVE::SSHInfo::ssh_info_to_command {
    my ($info, @options) = @_;
    my $script = '[ -e $0 ] || { echo ssh: no route to host >&2; exit 255; }; '
        . 'while [ $1 = -o ]; do shift 2; done; shift 2; exec env -i PATH=$PATH sh -c "exec $0 $*"';
    my $qbd = "$node{config_dir}/nodes/$info->{name}/qbd";
    return ['/bin/sh', '-c', $script, $qbd, '-o', 'BatchMode=yes', @options, "root\@$info->{ip}"];
}

sub PVE::Storage::APIVER { return $node{api} }

sub PVE::Storage::config {
    open(my $file, '<', "$node{config_dir}/storage.json") or return { ids => {} };
    return { ids => decode_json(scalar(<$file>)) };
}

sub save_storages {
    open(my $file, '>', "$node{config_dir}/storage.json") or die $!;
    print $file encode_json($_[0]);
}

package PVE::Storage::Plugin;

our @SHARED_STORAGE;

sub path { return $_[0]->filesystem_path(@_[1, 2, 4]) }

sub find_free_diskname {
    my ($plugin, $storage, $options, $guest) = @_;
    my $taken = join(' ', map { $_->{volid} } $plugin->list_images($storage, $options, $guest)->@*);
    my $number = 0;
    $number++ while $taken =~ /-$guest-disk-$number\b/;
    return "vm-$guest-disk-$number";
}

1;
