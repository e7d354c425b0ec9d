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

sub PVE::SSHInfo::get_ssh_info { return { name => $_[0] } }

# Each node has a script "qbd" in its directory. A node without one does not answer.
sub PVE::SSHInfo::ssh_info_to_command {
    my $script = '[ -e $0 ] || { echo ssh: no route to host >&2; exit 255; }; shift; exec $0 "$@"';
    return ['/bin/sh', '-c', $script, "$node{config_dir}/nodes/$_[0]->{name}/qbd"];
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
